"""Tools for testing a service without a cluster."""

from bft.testing.determinism import NotDeterministic, check_determinism
from bft.testing.harness import ServiceHarness

__all__ = ["NotDeterministic", "ServiceHarness", "check_determinism"]
