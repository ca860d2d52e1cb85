"""The check that runs wherever a release is made: in tests, at the founding, and before a proposal or an approval.

Loading a release never runs it, so a release that is already approved keeps working when the check becomes stricter.
"""

from typing import NamedTuple

from bft.common.releases.dependencies import dependency_warnings
from bft.common.releases.process_values import process_value_warnings
from bft.common.releases.release import Release
from bft.protocol.contract.state_machine import StateMachine
from bft.protocol.contract.typed_hooks import typed_hooks_of


class Findings(NamedTuple):
    """What is wrong with a release.  Each line includes a remedy."""

    defects: list[str]  # a new release must have none
    warnings: list[str]  # these may be intended


def check_release(release: Release | None, service: type[StateMachine] | None) -> Findings:
    """Check a release's source and the declarations of its class, which must be importable.

    `release` is None for a class without files, and `service` is None for code that must not be executed.
    """
    warnings = [] if release is None else dependency_warnings(release)
    if service is None:
        return Findings([], warnings)
    hooks = typed_hooks_of(service)
    return Findings(
        [*hooks.objections(), *hooks.defects()], [*warnings, *hooks.warnings(), *process_value_warnings(service)]
    )
