"""Turns an edited policy file into a change of the policy in force."""

from contextlib import suppress
from pathlib import Path
from typing import Any, cast

from bft.client import Client
from bft.client.admin import VALID_NS, Admin
from bft.client.identity import DEVELOPMENT_MARKER
from bft.common.config.policy import load_policy
from bft.errors import ApplicationError, ConfigurationError
from bft.governance.pending_commands import CommandKind
from bft.governance.policy import Policy, PolicyChange
from bft.ops.descriptions.commands import describe_policy_change
from bft.ops.descriptions.policy_effects import policy_effects
from bft.ops.governance.approvals import Administrator
from bft.ops.policy_names import bare_roles, known_roles, releases_here, require_members, require_roles
from bft.protocol.contract.grants import ALL_TABLES, USE_SERVICE
from bft.protocol.rules.limits import COMMAND_BYTES_MAX
from bft.protocol.rules.refusals import DENIED
from bft.protocol.values.declarations import Declarations
from bft.protocol.values.names import names_of


async def apply_policy(
    own: Administrator, path: Path, *, anyway: bool = False, dry_run: bool = False, valid_ns: int = VALID_NS
) -> None:
    """Report how the file differs from the policy in force, and propose that change unless `dry_run` is set.

    With `anyway`, a role need not be one that the service declares.  Raises BftError.
    """
    now, change = await change_from_file(path, own.admin)
    await propose_policy(own, now, now.changed(change), anyway=anyway, dry_run=dry_run, valid_ns=valid_ns)


async def propose_policy(
    own: Administrator, now: Policy, wanted: Policy, *, anyway: bool = False, dry_run: bool, valid_ns: int
) -> None:
    """Check and report the change from `now` to `wanted`, and propose it unless `dry_run` is set.  Raises BftError."""
    if (own.directory / DEVELOPMENT_MARKER).exists():
        raise ConfigurationError(
            "`bft dev` follows policy.toml, or the file of its --policy: edit that file and save it"
        )
    change = now.change_to(wanted)
    if not (change.removed or change.added):
        own.report("nothing to do: this policy is already in force")
        return
    require_members(change.added, [member.name for member in own.cluster.members])
    await check_roles(own, wanted, change, anyway=anyway)
    await _check_suspended(change, own.admin)
    await _check_tables(change, own.client)
    await _check_quotas(change, own.admin)
    if dry_run or own.cluster.threshold == 1:  # otherwise the open proposal is shown
        effects = policy_effects(now, change, [member.name for member in own.cluster.members])
        own.report("\n  ".join(describe_policy_change(change)))
        own.report("\n  ".join(["effects:", *effects]))
    if not dry_run and (await own.propose(CommandKind.POLICY, change.encode(), valid_ns=valid_ns)).outcome:
        own.report(f"revision {change.revision + 1} is in force")


async def whole_policy(admin: Admin) -> Policy:
    """Return the policy in force.  Raises BftError, also for a client that can see only a part of it."""
    await admin.proposals()  # requires an admin certificate
    return await admin.policy()


async def change_from_file(path: Path, admin: Admin) -> tuple[Policy, PolicyChange]:
    """Return the policy in force and the change that turns it into the rules in the file.

    The change is empty if those rules are already in force.  A file that is based on a different revision is refused,
    because applying it would undo every change made since.  Raises BftError.
    """
    wanted = load_policy(path)
    now = await whole_policy(admin)
    if USE_SERVICE in now.roles:  # a file that omits the role must not open the service to every name
        wanted = Policy([*wanted.rules, ("role", USE_SERVICE)], wanted.revision)
    change = now.change_to(wanted)
    if wanted.revision != now.revision and (change.removed or change.added):
        raise ConfigurationError(
            f"{path} is based on revision {wanted.revision} of the policy, but revision {now.revision} is in force, "
            "so applying it could undo other changes; repeat your edit on the current output of `bft policy show`, "
            f"or write `revision = {now.revision}` at the top of the file if it already has those changes"
        )
    if len(change.encode()) > COMMAND_BYTES_MAX:
        raise ConfigurationError(
            f"{path}: the policy change exceeds the limit of 128 KiB; apply the policy in several steps"
        )
    return now, change


async def check_roles(own: Administrator, wanted: Policy, change: PolicyChange, *, anyway: bool) -> None:
    """Raise ConfigurationError if the change defines a role that nothing declares, unless `anyway` is set."""
    roles = bare_roles(wanted, change.added)
    if not roles:
        return
    declarations: Declarations = {}
    with suppress(ApplicationError):  # an untyped service declares nothing
        declarations = await own.admin.declarations()
    known = known_roles(own.cluster.service_options, declarations, releases_here(own.cluster, own.directory))
    require_roles(roles, known, anyway=anyway, warn=own.report)


async def _check_suspended(change: PolicyChange, admin: Admin) -> None:
    """Raise ConfigurationError if the change suspends a name that the service does not declare."""
    names = [str(rule[1]) for rule in change.added if rule[0] == "suspend"]
    try:
        declared = await admin.declarations() if names else {}
    except ApplicationError:  # an untyped service declares nothing and reads `ctx.suspended` itself
        return
    known = sorted([*_all_names(declared.get("operations", {})), *declared.get("timers", ())])
    unknown = [name for name in names if name not in known]
    if known and unknown:
        raise ConfigurationError(
            f"nothing was changed: the service has no operation, query or timer {unknown[0]!r} to suspend; expected "
            f"one of {', '.join(known)}"
        )


async def _check_quotas(change: PolicyChange, admin: Admin) -> None:
    """Raise ConfigurationError for a quota that would limit nothing, because it uses the new name of a table."""
    limited = {cast("bytes", rule[1]).partition(b"/")[0] for rule in change.added if rule[0] == "quota"}
    declared: Declarations = {}
    with suppress(ApplicationError):  # an untyped service declares nothing
        declared = await admin.declarations() if limited else {}
    for stored, table in declared.get("tables", {}).items():
        for name in names_of(stored, table):
            if name != stored and name.encode() in limited:
                raise ConfigurationError(
                    f'the table {name} is stored under its first name, so a quota for it must begin with "{stored}/"'
                )


def _all_names(declared: dict[str, dict[str, Any]]) -> list[str]:
    return [name for stored, each in declared.items() for name in names_of(stored, each)]


async def _check_tables(change: PolicyChange, client: Client) -> None:
    """Raise ConfigurationError if the change grants a table that is not declared, or that cannot be read yet."""
    names = [str(rule[2]) for rule in change.added if rule[0] == "read-table"]
    if not names:
        return
    try:
        await client.tables()
    except ApplicationError as refusal:
        if refusal.code != DENIED:
            raise ConfigurationError(f"cannot grant read_tables: {refusal.message}") from refusal
    known = [*_all_names((await Admin(client).declarations())["tables"]), ALL_TABLES]
    unknown = [name for name in names if name not in known]
    if unknown:
        raise ConfigurationError(
            f"cannot grant read_tables: the service has no table {unknown[0]!r}; expected one of {', '.join(known)}"
        )
