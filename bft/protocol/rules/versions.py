"""FROZEN: the rules of each version of execution.  All differences between the versions are fields of `Rules`.

Versions 1 and 2 are retired, and bft 0.4 is the last release that runs them.  The rows, timers, sessions and records
that they wrote may still be part of a state.
"""

from types import MappingProxyType
from typing import Final

from msgspec import Struct
from msgspec.structs import replace

from bft.protocol.rules import prices
from bft.protocol.rules.prices import Prices


class Rules(Struct, frozen=True, kw_only=True):
    """One version of bft's rules.  Code should read these fields and never compare version numbers."""

    prices: Prices
    own_service_prices: Prices  # they replace `prices` unless the service is, or extends, the key-value service
    opcodes: frozenset[int]  # the values of `Opcode` that the key-value service executes
    proposed_commands: frozenset[int]  # the values of `CommandKind` that a member may propose
    switches_code: bool  # no replica runs a successor before it is in force, so it may behave differently
    names_subscribers: bool  # `ctx.user` is set in `may_subscribe`
    closes_sessions: bool  # a session that its client has closed is evicted before any live one
    orders_statements: bool  # a replica's statement about a release names its place in the history
    orders_fields: bool  # a call must list the required fields of a `kw_only` dataclass first
    pads_ahead: bool  # no result changes, but every replica votes for many empty batches at once, and for a client's
    keeps_audit_trail: bool  # no audit record is evicted
    reads_whole_ranges: bool  # a range in a transaction may have no limit, and is then read whole or refused
    closes_services: bool  # a policy that defines the role `use-service` shuts out every name without a role
    bans_holders: bool  # the ban of a name or a key revokes its certificates in both roles
    admits_revocations: bool  # a proposal may bring the revocation list of a CA that joins
    confines_releases: bool  # no result changes, but every replica can run a confined release, so new ones are confined
    alters_declarations: bool  # no result changes, but every replica knows renames, changed roles and more places
    accepts_subclasses: bool  # a row, result or event may contain a subclass of a declared type, such as of str
    recognises_canonical: bool  # a call or a scalar in canonical form is not converted, and so needs less stack
    lists_stored_rows: bool  # the queries about tables convert rows as JSON if no code of the service could change them


_VERSION_3: Final = Rules(
    prices=prices.VERSION_3,
    own_service_prices=prices.VERSION_3,
    opcodes=frozenset(range(1, 21)),
    proposed_commands=frozenset({2, 3, 4, 6, 7}),  # the policy, an upgrade, the members, the settings, a release
    switches_code=False,
    names_subscribers=False,
    closes_sessions=False,
    orders_statements=False,
    orders_fields=False,
    pads_ahead=False,
    keeps_audit_trail=False,
    reads_whole_ranges=False,
    closes_services=False,
    bans_holders=False,
    admits_revocations=False,
    confines_releases=False,
    alters_declarations=False,
    accepts_subclasses=False,
    recognises_canonical=False,
    lists_stored_rows=False,
)
_VERSION_4: Final = replace(_VERSION_3, switches_code=True, names_subscribers=True)
_VERSION_5: Final = replace(
    _VERSION_4, closes_sessions=True, orders_statements=True, orders_fields=True, pads_ahead=True
)
_VERSION_6: Final = replace(
    _VERSION_5,
    keeps_audit_trail=True,
    reads_whole_ranges=True,
    closes_services=True,
    bans_holders=True,
    admits_revocations=True,
    confines_releases=True,
    alters_declarations=True,
    accepts_subclasses=True,
)
_VERSION_7: Final = replace(
    _VERSION_6, own_service_prices=prices.OWN_SERVICE_7, recognises_canonical=True, lists_stored_rows=True
)

RULES: Final = MappingProxyType(
    {
        3: _VERSION_3,  # released with 0.3.0
        4: _VERSION_4,  # released with 0.4.0
        5: _VERSION_5,  # released with 0.5.0
        6: _VERSION_6,  # released with 0.6.0
        7: _VERSION_7,
    }
)
OLDEST: Final = min(RULES)  # the earlier versions are retired
NEWEST: Final = max(RULES)  # the newest version that this code knows
_OWN_SERVICE_RULES: Final = {version: replace(each, prices=each.own_service_prices) for version, each in RULES.items()}


def nearest_rules(version: int, *, is_own_service: bool = False) -> Rules:
    """Return the rules of a version, or of the nearest one that this code has.  Only the former may execute a batch."""
    known = _OWN_SERVICE_RULES if is_own_service else RULES
    return known[min(max(version, OLDEST), NEWEST)]
