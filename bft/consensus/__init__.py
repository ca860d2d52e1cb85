"""The protocol core: a sans-I/O implementation of PBFT (Castro & Liskov, OSDI'99).

The core's behaviour is a pure function of the events that it receives.
"""
