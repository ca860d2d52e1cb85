"""A replica's files: the WAL of signed statements, the saved state, the journal, backups, and recovery from them.

Offline tools use this package too, so it never imports `bft.replica`.  It may import the folders below it, except
`bft.service`.
"""
