"""PBFT (Castro & Liskov, OSDI'99): ordering, checkpoints, the view change, recovery and the scheduling of requests.

This is "the core".  It performs no I/O: `replica.Replica` is a pure function of the events that it receives.
It imports only `bft.protocol`, and reaches execution through `ports`.
"""
