"""Turns an edited policy file into a change of the policy in force."""

from pathlib import Path

from bft.client.admin import Admin
from bft.config.policy import load_policy
from bft.errors import ConfigurationError
from bft.governance.policy import Policy, PolicyChange
from bft.rules.limits import COMMAND_BYTES_MAX
from bft.service import ApplicationError


async def change_from_file(path: Path, admin: Admin) -> tuple[Policy, PolicyChange]:
    """The policy in force, and the change to the file's rules, which is empty if they are in force.  Raises BftError.

    Refuses a file that was made from another revision, because it would undo every change since.
    """
    wanted = load_policy(path)
    await admin.proposals()  # refuses a plain client, which would compare with a part of the policy
    now = await admin.policy()
    change = now.change_to(wanted)
    if wanted.revision != now.revision and (change.removed or change.added):
        raise ConfigurationError(
            f"{path} is an edit of revision {wanted.revision} of the policy, but revision {now.revision} is in force, "
            "so the file could undo other changes: make your edit again in what `bft policy show` prints now"
        )
    if len(change.encode()) > COMMAND_BYTES_MAX:
        raise ConfigurationError(f"{path}: the difference has more than 128 KiB: apply the policy in several steps")
    return now, change


async def check_suspended(change: PolicyChange, admin: Admin) -> None:
    """Raise ConfigurationError if the change suspends a name that the service lacks, which would stop nothing."""
    names = [str(rule[1]) for rule in change.added if rule[0] == "suspend"]
    try:
        declared = await admin.declarations() if names else {}
    except ApplicationError:  # a service in bytes declares nothing, and reads `ctx.suspended` itself
        return
    known = sorted([*declared.get("operations", ()), *declared.get("timers", ())])
    if known and (unknown := [name for name in names if name not in known]):
        raise ConfigurationError(
            f"nothing was changed: the service has no operation, query or timer {unknown[0]!r} to suspend, only "
            f"{', '.join(known)}"
        )
