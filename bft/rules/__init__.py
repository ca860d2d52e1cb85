"""FROZEN: everything that a result depends on besides the code's logic, for each version of execution.

`refusals` has the refusals, `prices` the prices of work, `limits` the limits and sizes, and `versions` says which of
them each version uses.  Replicas that differ in any of these compute different states, and a journal that was written
with one value does not replay with another.  So a released version never changes: a change needs a new version of
execution.  docs/internals/changing.md has the steps, and tests/golden notices any edit.
"""
