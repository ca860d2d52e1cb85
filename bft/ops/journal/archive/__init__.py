"""An archive, which is a verified copy of the journal outside the cluster: its files, and how they are written."""
