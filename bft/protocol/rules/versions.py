"""FROZEN: the rules of each version of execution.  All differences between the versions are fields of `Rules`."""

from collections.abc import Callable
from types import MappingProxyType
from typing import Final

from msgspec import Struct
from msgspec.structs import replace

from bft.errors import ApplicationError
from bft.protocol.rules import prices
from bft.protocol.rules.limits import REVISION_EVENTS_MAX
from bft.protocol.rules.messages import fields_of, text_of
from bft.protocol.rules.prices import Prices


class Rules(Struct, frozen=True, kw_only=True):
    """One version of bft's rules.  Code should read these fields and never compare version numbers."""

    prices: Prices
    message_of: Callable[[ApplicationError], str]  # returns the message that a result contains for a refusal
    opcodes: frozenset[int]  # the values of `Opcode` that the key-value service executes
    proposed_commands: frozenset[int]  # the values of `CommandKind` that a member may propose
    binds_release: bool  # only approved code executes: see `bft.execution.governance.releases`
    suspends_operations: bool  # the policy may contain the rule "suspend"
    records_queries: bool  # the result and the cost of an ordered query are part of the state and the journal
    undoes_inner_operations: bool  # an operation that another one calls is a savepoint
    checks_python_values: bool  # Python values are checked too, not only their JSON
    has_calendar: bool  # `ctx.now`, and the timers and migrations of `StateMachine.due_ns_by_clock`
    fixes_arithmetic: bool  # each call into a service begins with the same context for decimals
    has_users: bool  # a typed call may specify a user: see `bft.protocol.contract.users`
    refuses_inherited_keys: bool  # a card must not contain a key that was retired before a restore
    events_with_previous_max: int  # a larger revision is read without previous entries, which could be too much work
    encodes_in_one_pass: bool  # see `bft.protocol.values.encoder`
    counts_framework_frames: bool  # towards a service's recursion limit: see `bft.protocol.contract.call_stack`
    sets_rows_aside: bool  # a migration passes over a row that it cannot convert, instead of waiting there
    timer_events_factor: int  # a timer may emit until its tenant holds this many times its limit on events
    keeps_retries_apart: bool  # equal timers that are postponed in the same batch stay separate
    records_release_in_force: bool  # the audit trail and the journal show when a successor takes effect
    has_cutoffs: bool  # a revocation list may contain cutoffs and be compacted: see `bft_crypto.cutoffs`
    has_user_roles: bool  # a call for a user may select some of the client's roles: see `bft.protocol.contract.users`
    reads_tables: bool  # the policy's rule "read-table", and the queries of `bft.service.table_queries`
    switches_code: bool  # no replica runs a successor before it is in force, so it may behave differently
    names_subscribers: bool  # `ctx.user` is set in `may_subscribe`


_VERSION_1: Final = Rules(
    prices=prices.VERSION_1,
    message_of=text_of,
    opcodes=frozenset(range(1, 21)),
    proposed_commands=frozenset({2, 3, 4, 6}),  # the policy, an upgrade, the members, the settings
    binds_release=False,
    suspends_operations=False,
    records_queries=True,
    undoes_inner_operations=False,
    checks_python_values=False,
    has_calendar=False,
    fixes_arithmetic=False,
    has_users=False,
    refuses_inherited_keys=False,
    events_with_previous_max=REVISION_EVENTS_MAX,
    encodes_in_one_pass=False,
    counts_framework_frames=True,
    sets_rows_aside=False,
    timer_events_factor=1,
    keeps_retries_apart=False,
    records_release_in_force=False,
    has_cutoffs=False,
    has_user_roles=False,
    reads_tables=False,
    switches_code=False,
    names_subscribers=False,
)
_VERSION_2: Final = replace(
    _VERSION_1,
    prices=prices.VERSION_2,
    message_of=fields_of,
    proposed_commands=_VERSION_1.proposed_commands | {7},  # a release
    binds_release=True,
    suspends_operations=True,
    records_queries=False,
    undoes_inner_operations=True,
    checks_python_values=True,
    has_calendar=True,
    fixes_arithmetic=True,
    has_users=True,
    refuses_inherited_keys=True,
    events_with_previous_max=2048,
)
_VERSION_3: Final = replace(
    _VERSION_2,
    prices=prices.VERSION_3,
    encodes_in_one_pass=True,
    counts_framework_frames=False,
    sets_rows_aside=True,
    timer_events_factor=2,
    keeps_retries_apart=True,
    records_release_in_force=True,
    has_cutoffs=True,
    has_user_roles=True,
    reads_tables=True,
)
_VERSION_4: Final = replace(_VERSION_3, switches_code=True, names_subscribers=True)

RULES: Final = MappingProxyType(
    {
        1: _VERSION_1,  # released with 0.1.0
        2: _VERSION_2,  # released with 0.2.0
        3: _VERSION_3,  # released with 0.3.0
        4: _VERSION_4,  # released with 0.4.0
    }
)
NEWEST: Final = max(RULES)  # the newest version that this code knows
