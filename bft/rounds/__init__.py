"""Everything that a replica decides around the core.  Pure: the process and the simulator both run this code."""
