"""Finding, checking and importing the releases of a service.  `bft.governance.releases` decides which is in force."""
