"""Tools for testing a service without a cluster."""

from bft.testing.declarations import DeclarationsDiffer, check_declarations
from bft.testing.determinism import check_determinism
from bft.testing.harness import ServiceHarness
from bft.testing.nondeterminism.watch import NotDeterministic

__all__ = ["DeclarationsDiffer", "NotDeterministic", "ServiceHarness", "check_declarations", "check_determinism"]
