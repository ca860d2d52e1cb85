"""One replica as a process: its `rounds` around the core, and its `monitoring`.

`node` connects them to real sockets, files and clocks, and `run` is the life of the process.  This package may import
`bft.storage` and the folders below it, except `bft.service`.  It never imports the SDK.

Importing the package loads nothing, so that a tool can use one of its modules without the whole server.
"""
