"""The rules for what connections may hold in a replica's memory.  See docs/internals/rounds.md."""

from __future__ import annotations

from bft.rounds.accounts import CONNECTIONS, INCOMING, OUTGOING, WAITING, Account, AccountedConnection
from bft.sim.checkers.rules.base import Moment, Rules, when

_EVERY = 8  # rounds; a wrong account stays wrong


class ResourceRules(Rules):
    """Checks the accounts, on which the bound on the memory of connections rests."""

    @when(Moment.ROUND)
    def check_accounts(self) -> None:
        """Each account is charged for exactly what its connections hold, and no connection with input is forgotten."""
        rounds = self.known.host.rounds
        if rounds.count % _EVERY:
            return
        accounts = rounds.accounts
        tenants = list(accounts.tenants.values())
        if accounts.total != _sum_of([tenant.used for tenant in tenants]):
            self.fail("has a total for its tenants that is not the sum of their accounts")
        if not all(tenant.connections for tenant in tenants):
            self.fail("keeps the account of a tenant that has no connection")
        for account in (*accounts.peers.values(), *tenants):
            if account.used != _sum_of([connection.used for connection in account.connections]):
                self.fail(f"has an account for {account.name} that is not the sum of its connections")
            if len(account.connections) > account.limits.connections or account.used[WAITING] > account.limits.waiting:
                self.fail(f"lets {account.name} exceed the limits of its account")
            for connection in account.connections:
                self._require_true_charge(account, connection)

    def _require_true_charge(self, account: Account, connection: AccountedConnection) -> None:
        rounds = self.known.host.rounds
        used = connection.used
        transport = connection.transport
        is_waiting = bool(rounds.answers.waiting.get(connection))
        is_too_low = (
            min(used) < 0
            or used[INCOMING] < sum([len(frame.body) for frame in connection.frames])
            or (is_waiting and not used[WAITING])
        )
        is_too_high = (
            (used[INCOMING] and not (connection.frames or transport.unfinished_bytes))
            or (used[OUTGOING] > transport.unsent_bytes and not len(rounds.outgoing))
            or (used[WAITING] and not is_waiting and connection not in rounds.answers.watches.watchers)
        )
        if is_too_low or is_too_high or used[CONNECTIONS] != 1:
            self.fail(f"charges a connection of {account.name} with {used}, which is not what it holds")
        has_input = connection.frames or transport.is_readable
        if has_input and connection not in account.ready and connection not in account.blocked:
            self.fail(f"gives no turn to a connection of {account.name} that has input")


def _sum_of(usages: list[list[int]]) -> list[int]:
    return [sum(column) for column in zip([0, 0, 0, 0], *usages, strict=True)]
