"""Reaches the machines on which replicas run: local processes, hosts over ssh, and the record of which is where."""
