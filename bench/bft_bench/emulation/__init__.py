"""Emulation of slow links and slow disks on a single machine, without root privileges."""
