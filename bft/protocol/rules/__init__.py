"""FROZEN: everything that a result depends on besides the code's logic, for each version of execution.

`refusals` defines the refusals, `prices` the prices of work, and `limits` the limits and sizes; `versions` specifies
which of them each version uses.  Replicas that differ in any of these compute different states, and a journal written
with one value cannot be replayed with another.  A released version therefore never changes, and any change requires a
new version of execution.  docs/internals/changing.md describes the steps, and tests/golden detects any edit.
"""
