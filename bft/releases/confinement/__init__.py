"""FROZEN: the rules under which a confined release runs, so that a call has the same outcome on every replica.

1. Sets iterate in sorted order (`sets`), and the time zone is UTC.
2. Clocks, randomness, the environment and other files are refused where the release names them (`names`).
3. Everything that outlives a call is read-only during it (`lasting`).
4. An operation that changes a row must save it (`bft.protocol.contract.confined_call`).
5. A call has a fixed number of steps, which are the turns of loops and the calls of the release's functions.

`rewriting` compiles the source with calls of the `guards`.  `used_code` finds violations without running the code.
All this guards against mistakes, not against a hostile author.  Installed libraries run unchanged.

A journal must replay as it ran, so any change to what a call returns requires a new value of the release's marker
(`bft.releases.release`).  Only the findings of `used_code`, which judge new releases, may become stricter.
"""
