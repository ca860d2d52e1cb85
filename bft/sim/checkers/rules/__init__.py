"""A check for each rule of the protocol, made at the moment when a correct replica acts or should have acted.

The other checkers of the simulator wait for harm, such as two different batches at one sequence number.  A broken rule
usually does harm only in a rare schedule, so these checks ask instead what justifies each action.  They compute the
answer from the messages that the simulator has delivered and from the records on its disks, rather than with the code
that made the decision.  docs/internals/testing.md leads from each rule to its check.
"""
