"""Atomic commit across two clusters. The coordinator may die at any moment and blocks no participant.

python docs/examples/two_phase_commit.py HOME AWAY

shows the protocol on two running clusters, both made with `--service two_phase_commit:Ledger`.

An amount moves from an account in one cluster to an account in the other, or not at all.  In classic two-phase commit
the coordinator asks both clusters to prepare (reserve the amount and promise), decides, and tells both.  If the
coordinator dies before telling, the promises bind for ever, because only the coordinator knows the decision: `Blocking`
shows that.

Here the decision is an operation of one cluster, the *home* of the transaction.  The first `decide` of any client
counts.  When a coordinator dies, any client asks for "abort", learns the decision, made now or before, and finishes
(`resolve`).  The idea is from Gray and Lamport's "Consensus on Transaction Commit" (2006), with a PBFT cluster in place
of the acceptors.

A participant commits or aborts only with a *receipt*: f+1 replicas of the home cluster signed the decision.  So a lying
coordinator cannot make a participant deviate from the decision.

The example trusts the coordinator with the promises and the accounts.  A real service must also check the owner of an
account, as `ledger.py` does, and the home cluster must see a receipt of the other side's promise before committing.
"""

import asyncio
import sys
import time
from dataclasses import dataclass, field
from pathlib import Path

import bft
from bft.common.config import Address, ClusterConfig, ReplicaEntry, load_cluster
from bft.errors import VerificationFailed
from bft.protocol.contract.results import Ok
from bft.protocol.parameters import Parameters
from bft.service import ApplicationError, Context, ReadWriteStore, StateMachine

COMMIT, ABORT = b"commit", b"abort"
_ACCOUNT, _PROMISE, _DECISION, _DONE, _HOME = b"account/", b"promise/", b"decision/", b"done/", b"home"


class Ledger(StateMachine):
    """One participant: accounts, promises and, in the home cluster, decisions.  Clients choose the names TX.

    `found HOME EPOCH KEY,KEY,...`  once, at first: the cluster whose decisions count
    `open ACCOUNT AMOUNT`           for the example: creates money
    `balance ACCOUNT`
    `prepare TX ACCOUNT AMOUNT`     promise to add AMOUNT; a negative one is taken now, as a reserve
    `decide TX commit|abort`        in the home cluster: returns the first wish for TX, which is the decision
    `finish TX ` + a receipt        carry out the home cluster's decision
    """

    def apply(self, ctx: Context, operation: bytes) -> bytes:
        store = ctx.store
        word, _, rest = operation.partition(b" ")
        match word, rest.split(b" ", 2):
            case b"found", [cluster, epoch, keys]:
                if store.get(_HOME) is not None:
                    raise ApplicationError("founded", "the home cluster is known already")
                store.put(_HOME, b" ".join((cluster, epoch, keys)))
            case b"open", [account, amount]:
                store.put(_ACCOUNT + account, b"%d" % _number(amount))
            case b"balance", [account]:
                return b"%d" % _balance(store, account)
            case b"prepare", [tx, account, amount]:
                _prepare(store, tx, account, _number(amount))
            case b"decide", [tx, wish] if wish in {COMMIT, ABORT}:
                decision = store.get(_DECISION + tx) or wish
                store.put(_DECISION + tx, decision)
                return decision
            case b"finish", [tx, *_]:
                return _finish(store, tx, rest[len(tx) + 1 :])
            case _:
                raise ApplicationError("bad_operation", "found, open, balance, prepare, decide or finish")
        return b""


def _prepare(store: ReadWriteStore, tx: bytes, account: bytes, amount: int) -> None:
    if store.get(_DONE + tx) is not None:
        raise ApplicationError("finished", "this transaction is over here")  # aborted before this promise came
    if store.get(_PROMISE + tx) is not None:
        return
    balance = _balance(store, account)
    if balance + min(amount, 0) < 0:
        raise ApplicationError("no_cover", "the account does not hold as much")
    store.put(_ACCOUNT + account, b"%d" % (balance + min(amount, 0)))
    store.put(_PROMISE + tx, b"%d %s" % (amount, account))


def _finish(store: ReadWriteStore, tx: bytes, receipt: bytes) -> bytes:
    decision = _proven_decision(store, tx, receipt)
    promise = store.get(_PROMISE + tx)
    if promise is not None:
        amount, account = promise.split(b" ", 1)
        owed = max(int(amount), 0) if decision == COMMIT else -min(int(amount), 0)
        store.put(_ACCOUNT + account, b"%d" % (_balance(store, account) + owed))
        store.delete(_PROMISE + tx)
    store.put(_DONE + tx, decision)
    return decision


def _proven_decision(store: ReadWriteStore, tx: bytes, receipt: bytes) -> bytes:
    """The home cluster's decision, from the state and the receipt alone, so that all replicas find the same."""
    home = store.get(_HOME)
    if home is None:
        raise ApplicationError("not_founded", "no home cluster was set: `found` does it")
    try:
        proven = bft.Receipt.decode(receipt).verify(_trusted(home))
    except VerificationFailed as error:
        raise ApplicationError("no_proof", "this receipt proves no decision of the home cluster") from error
    about_this = proven.operation in {b"decide %s %s" % (tx, wish) for wish in (COMMIT, ABORT)}
    if not about_this or not isinstance(proven.result, Ok):
        raise ApplicationError("no_proof", "this receipt is about something else")
    return proven.result.value


def _trusted(home: bytes) -> ClusterConfig:
    """The part of the home cluster's configuration that verifies receipts: name, epoch and public keys."""
    name, epoch, keys = home.split(b" ")
    nowhere = Address("127.0.0.1", 1)
    entries = tuple(
        ReplicaEntry(replica, bytes.fromhex(key.decode()), nowhere, nowhere, nowhere)
        for replica, key in enumerate(keys.split(b","))
    )
    return ClusterConfig(name.decode(), int(epoch), "", (), entries, Parameters(n=len(entries)))


def _balance(store: ReadWriteStore, account: bytes) -> int:
    held = store.get(_ACCOUNT + account)
    if held is None:
        raise ApplicationError("no_account", "there is no such account")
    return int(held)


def _number(text: bytes) -> int:
    if not text.removeprefix(b"-").isdigit() or len(text) > 18:
        raise ApplicationError("bad_amount", "an amount is a whole number")
    return int(text)


# --- clients ----------------------------------------------------------------------------------------------------------


class Crashed(Exception):
    """The coordinator is gone."""


@dataclass(frozen=True, slots=True)
class Transfer:
    """`amount` from `giver` in the home cluster to `taker` in the away cluster."""

    tx: bytes  # never used before
    giver: bytes
    taker: bytes
    amount: int


async def found(client: bft.Client, home: ClusterConfig) -> None:
    """Tell a participant which cluster decides."""
    keys = b",".join(key.hex().encode() for key in home.replica_keys)
    await client.call(b"found %s %d %s" % (home.cluster.encode(), home.epoch, keys))


async def transfer(home: bft.Client, away: bft.Client, what: Transfer, *, crash_after: str = "") -> bytes:
    """Coordinate a transfer and return the decision.  `crash_after` "prepare" or "decide" makes the coordinator die."""
    wish = COMMIT
    try:
        await home.call(b"prepare %s %s %d" % (what.tx, what.giver, -what.amount))
        await away.call(b"prepare %s %s %d" % (what.tx, what.taker, what.amount))
    except bft.ApplicationError:
        wish = ABORT
    if crash_after == "prepare":
        raise Crashed
    return await _decide_and_finish(home, away, what.tx, wish, crash=crash_after == "decide")


async def resolve(home: bft.Client, away: bft.Client, tx: bytes) -> bytes:
    """Finish a transaction whose coordinator is dead or slow. Any client may do so, any number of times."""
    return await _decide_and_finish(home, away, tx, ABORT, crash=False)


async def _decide_and_finish(home: bft.Client, away: bft.Client, tx: bytes, wish: bytes, *, crash: bool) -> bytes:
    # The receipt proves the decision to the other cluster.
    decided, receipt = await home.with_receipt.call(b"decide %s %s" % (tx, wish))
    if crash:
        raise Crashed
    for participant in (home, away):
        await participant.call(b"finish %s %s" % (tx, receipt.encode()))
    return decided.value


@dataclass(slots=True)
class Blocking:
    """The classic coordinator, for comparison: the only holder of the decision. A copy on its disk would not help."""

    decisions: dict[bytes, bytes] = field(default_factory=dict)
    alive: bool = True

    def decide(self, tx: bytes, wish: bytes) -> bytes:
        """Return the first wish, which is the decision.  Raises Crashed."""
        if not self.alive:
            raise Crashed
        return self.decisions.setdefault(tx, wish)


# --- the story --------------------------------------------------------------------------------------------------------


class Story:
    """Anna's account is in the home cluster, Bert's in the other; each run has accounts of its own."""

    def __init__(self, home: bft.Client, away: bft.Client) -> None:
        self._home = home
        self._away = away
        self._run = b"%d" % time.time_ns()
        self._number = 0

    def payment(self) -> Transfer:
        """30 from Anna to Bert, once more."""
        self._number += 1
        return Transfer(b"%s-%d" % (self._run, self._number), b"anna-" + self._run, b"bert-" + self._run, 30)

    async def open(self, home: ClusterConfig) -> None:
        for client, account in ((self._home, self.payment().giver), (self._away, self.payment().taker)):
            try:
                await found(client, home)
            except bft.ApplicationError as error:
                if error.code != "founded":  # by an earlier run
                    raise
            await client.call(b"open %s 100" % account)
        await self.tell("Anna has an account in the home cluster, Bert one in the away cluster")

    async def tell(self, what: str) -> None:
        """Print the event and the present balances."""
        anna, bert = b"balance anna-" + self._run, b"balance bert-" + self._run
        held = [int((await client.call(ask)).value) for client, ask in ((self._home, anna), (self._away, bert))]
        print(f"  {what:<92} Anna {held[0]:>3}, Bert {held[1]:>3}")

    async def whole(self) -> None:
        print("\nA coordinator that lives")
        decision = await transfer(self._home, self._away, self.payment())
        await self.tell(f"prepare, prepare, decide, finish, finish: {decision.decode()}")

    async def dies(self, after: str, then: str) -> None:
        """The coordinator dies; another client finishes."""
        print(f"\nA coordinator that dies after its {after}")
        payment = self.payment()
        try:
            await transfer(self._home, self._away, payment, crash_after=after)
        except Crashed:
            await self.tell("Anna's cluster has reserved the amount, and the coordinator is gone")
        decision = await resolve(self._home, self._away, payment.tx)
        await self.tell(f'anybody asks the home cluster for "abort" and is told: {decision.decode()}, {then}')

    async def blocks(self) -> None:
        """The classic protocol, for comparison."""
        print("\nThe classic protocol, whose coordinator decides by itself and dies before it does")
        payment, coordinator = self.payment(), Blocking()
        await self._home.call(b"prepare %s %s %d" % (payment.tx, payment.giver, -payment.amount))
        await self._away.call(b"prepare %s %s %d" % (payment.tx, payment.taker, payment.amount))
        coordinator.alive = False
        try:
            coordinator.decide(payment.tx, ABORT)
        except Crashed:
            await self.tell("nobody else knows the decision, so the amount stays reserved for ever")


async def main(home: str, away: str, *, identity: str = "default") -> None:
    """Tell the story on the two clusters."""
    async with (
        bft.connect(home, identity=identity) as one,
        bft.connect(away, identity=identity) as other,
    ):
        story = Story(one, other)
        await story.open(load_cluster(Path(home)))
        await story.whole()
        await story.dies("prepare", "because nothing was decided")
        await story.dies("decide", "as was decided")
        await story.blocks()


if __name__ == "__main__":
    if len(sys.argv) != 3:
        sys.exit("usage: python docs/examples/two_phase_commit.py HOME AWAY, two directories of clusters")
    asyncio.run(main(*sys.argv[1:]))
