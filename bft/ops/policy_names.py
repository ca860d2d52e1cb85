"""Finds the members and roles that a policy names but that nothing declares, which are usually misspelt.

Only the tools check this, because an approved policy must take effect whatever code a replica has installed.
"""

import ast
from collections.abc import Collection, Iterable, Iterator, Mapping
from contextlib import suppress
from difflib import get_close_matches
from pathlib import Path

from bft.common.config import ClusterConfig
from bft.common.config.cluster import KEY_VALUE
from bft.errors import ConfigurationError
from bft.governance.policy import Policy, Rule
from bft.ops.progress import Report
from bft.protocol.contract.grants import USE_SERVICE
from bft.protocol.contract.users import ACT_FOR_USERS
from bft.protocol.values.declarations import Declarations
from bft.releases.kept import KEPT_RELEASES, digests_in, find_by_digest
from bft.releases.release import Release, find_source
from bft_crypto.names import OWNER, member_of


def require_members(rules: Iterable[Rule], members: Collection[str]) -> None:
    """Raise ConfigurationError if one of the rules grants something to a client of anybody but the `members`."""
    for name in [rule[1] for rule in rules if rule[0] in ("grant", "read-journal")]:
        member = member_of(name)
        if member in members:
            continue
        if member == OWNER:
            raise ConfigurationError(f'the policy names "{name}" without its member; write "{min(members)}/{name}"')
        near = get_close_matches(member, members, n=1)
        advice = f'did you mean "{near[0]}"?' if near else "grant a new member its rights when you admit it"
        raise ConfigurationError(
            f'the policy names "{name}", but the members are {", ".join(sorted(members))}; {advice}'
        )


def bare_roles(policy: Policy, rules: Iterable[Rule]) -> list[str]:
    """Return the roles among the `rules` that mean nothing unless the service requires them."""
    defined = [rule[1] for rule in rules if rule[0] == "role" and rule[1] not in (ACT_FOR_USERS, USE_SERVICE)]
    return [role for role in defined if not policy.roles[role] and role not in policy.tables]


def require_roles(roles: Iterable[str], known: Collection[str], *, anyway: bool, warn: Report) -> None:
    """Raise ConfigurationError for a role that is not `known`, or only warn of it if `anyway` is set."""
    for role in roles:
        if role in known:
            continue
        text = f'the role "{role}" has no permissions, and the service does not declare it'
        near = get_close_matches(role, [*known, ACT_FOR_USERS, USE_SERVICE], n=1)
        if near:
            text += f'; did you mean "{near[0]}"?'
        if not anyway:
            raise ConfigurationError(
                f"{text.removesuffix('?')}{'?' if near else '.'} If a coming release requires it, install that release "
                "or pass --anyway"
            )
        warn(f"warning: {text}")


def releases_here(config: ClusterConfig, directory: Path) -> list[Release]:
    """Return the releases of the cluster's service that a command would introduce, or that a member has kept."""
    if config.service == KEY_VALUE:
        return []
    folders = [directory / KEPT_RELEASES]
    found = [find_by_digest(config.service, digest, folders) for digest in digests_in(config.service, folders)]
    return [release for release in (*found, find_source(config.service)) if release is not None]


def known_roles(options: Mapping[str, object], declarations: Declarations, releases: Iterable[Release]) -> set[str]:
    """Return every name that the service may require as a role.

    A method can require a role with `ctx.require`, which no declaration shows.  Any string in the code of a release or
    in the service's options therefore counts.
    """
    known = {operation["role"] for operation in declarations.get("operations", {}).values() if operation["role"]}
    known.update(map(str, options.values()))
    for release in releases:
        for path, source in release.files.items():
            if not path or path.endswith(b".py"):
                known.update(_strings_in(source))
    return known


def _strings_in(source: bytes) -> Iterator[str]:
    with suppress(SyntaxError, ValueError, RecursionError):  # a release may contain a file that it never imports
        for node in ast.walk(ast.parse(source)):
            if isinstance(node, ast.Constant) and isinstance(node.value, str):
                yield node.value
