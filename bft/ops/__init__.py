"""A library for operating a cluster: creating, starting, observing, diagnosing, backing up and reconfiguring it.

The `bft` command is built on this package, and scripts can use it too (docs/operating/operate.md, From a script).
Nothing here prints or exits the process.  Progress is passed to a `report` callback, and failures raise `BftError` or
`OSError`.  It may import the SDK, `bft.replica` and the folders below them.
"""
