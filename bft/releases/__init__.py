"""Finding, checking and importing the releases of a service.  `bft.governance.releases` decides which is in force.

This package may import `bft.common`, `bft.execution` and the folders below them, except `bft.service`.
"""
