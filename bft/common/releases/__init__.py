"""Finding, checking and importing the releases of a service.

`bft.execution.governance.releases` decides which is in force.
"""
