"""Turns saved results into tables and plots."""
