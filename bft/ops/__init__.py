"""Operations on a cluster, as a library: create, start, observe, diagnose, back up and reconfigure it.

The `bft` command is built on these modules, and a script can call them too (docs/operate.md, From a script).  Nothing
here prints or ends the process: progress goes to a `report` callback, and a failure is a `BftError` or an `OSError`.
"""
