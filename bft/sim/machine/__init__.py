"""Simulated replacements for a replica's machine: its clocks, disk, connections and network."""
