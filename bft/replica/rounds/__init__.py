"""Everything that a replica decides outside the protocol core.

This package performs no I/O, so the real process and the simulator run the same code.
"""
