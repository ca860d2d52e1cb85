"""Implements `bft doctor`.  `diagnosis` uses the other modules to report each problem and its remedy."""
