"""Three-phase commit (Skeen 1981): a dead coordinator blocks no participant, but a partition splits the participants.

python docs/examples/three_phase_commit.py HOME

tries every crash and every partition of three participants, and then lets a running cluster decide instead.  The
cluster must be made with `--service two_phase_commit:Ledger`.

In two-phase commit a participant that has promised waits for the coordinator's word, for ever if the coordinator dies.
Three-phase commit first tells all participants "all have promised", and says "commit" only when all know that.  So when
the coordinator dies, the survivors can finish by two rules:

    a survivor knows that all have promised    commit, because a participant may have committed already
    no survivor knows that                     abort, because no participant can have committed

The rules hold if the survivors are all live participants.  In a partition each side takes the other side for dead: one
side may commit while the other aborts.  No timeout can tell silence from death.

With a replicated decision no participant judges by silence.  Participants ask the cluster, which answers only with a
quorum of replicas, and two sides of a partition never both have a quorum.  A participant that cannot reach the cluster
waits until the partition heals, and then learns the same decision as the other participants.
"""

import asyncio
import sys
import time
from collections.abc import Iterator
from enum import Enum
from itertools import product

import two_phase_commit

import bft


class State(Enum):
    """A participant's knowledge or decision."""

    PROMISED = "promised"
    PREPARED = "knows that all have promised"
    COMMITTED = "commits"
    ABORTED = "aborts"


PROMISED, PREPARED, COMMITTED, ABORTED = State
States = tuple[State, ...]  # by participant
Group = tuple[int, ...]  # participants that hear each other; the first leads
Messages = list[tuple[int, State]]  # the receiver, and the state that the message brings

EVERYBODY: Group = (0, 1, 2)
BEGIN: States = (PREPARED, PROMISED, PROMISED)  # participant 0 coordinates, and so knows first


def plan(states: States, group: Group) -> Messages:
    """The messages of a group's leader, in order: of the coordinator, or of a participant that takes over."""
    known = {states[member] for member in group}
    if ABORTED in known or known == {PROMISED}:
        return [(member, ABORTED) for member in group]
    unprepared = [member for member in group if states[member] is PROMISED]
    return [(member, PREPARED) for member in unprepared] + [(member, COMMITTED) for member in group]


def after(states: States, messages: Messages) -> States:
    """The states once the messages have arrived."""
    news = dict(messages)
    return tuple(news.get(member, state) for member, state in enumerate(states))


def crashes(states: States = BEGIN, alive: Group = EVERYBODY) -> Iterator[tuple[States, Group]]:
    """Every end, with the survivors: the leader sends the whole plan, or dies at any moment and a successor leads."""
    messages = plan(states, alive)
    yield after(states, messages), alive
    if len(alive) > 1:
        for sent in range(len(messages)):
            yield from crashes(after(states, messages[:sent]), alive[1:])


def partitions() -> Iterator[tuple[States, Group, States]]:
    """Every partition: the states when the network splits, one side, and the end when each side has finished."""
    messages = plan(BEGIN, EVERYBODY)
    for sent, lonely in product(range(len(messages) + 1), EVERYBODY):
        parted = after(BEGIN, messages[:sent])
        others = tuple(member for member in EVERYBODY if member != lonely)
        yield parted, (lonely,), after(parted, plan(parted, (lonely,)) + plan(parted, others))


def is_split(end: States) -> bool:
    """Whether one participant commits while another participant aborts."""
    return {COMMITTED, ABORTED} <= set(end)


async def replicated(home: bft.Client) -> list[States]:
    """The ends of every partition when the home cluster decides.

    The coordinator is gone, before or after asking for "commit".  One participant is alone, and either side of the
    partition reaches the cluster first.
    """
    ends = []
    run = time.time_ns()
    for number, (decided, lonely, is_first) in enumerate(product((False, True), EVERYBODY, (False, True))):
        transaction = b"%d-%d" % (run, number)
        if decided:
            await home.call(b"decide %s commit" % transaction)
        end = list(BEGIN)
        for member in sorted(EVERYBODY, key=lambda member: (member == lonely) != is_first):
            told = await home.call(b"decide %s abort" % transaction)
            end[member] = COMMITTED if told.value == two_phase_commit.COMMIT else ABORTED
        ends.append(tuple(end))
    return ends


async def main(home: str, *, identity: str = "default") -> None:
    """Tell the story."""
    crashed = list(crashes())
    waiting = sum(end[member] in {PROMISED, PREPARED} for end, alive in crashed for member in alive)
    print(f"Three-phase commit, {len(crashed)} ways to crash: {waiting} participants that live have to wait,")
    print(f"  and {sum(is_split(end) for end, _ in crashed)} times one commits what another one aborts.\n")
    parted = list(partitions())
    split = [each for each in parted if is_split(each[2])]
    print(f"Three-phase commit, {len(parted)} partitions: {len(split)} times one commits what another one aborts:")
    for before, (lonely,), end in split:
        print(f"  participant {lonely} is cut off from the others")
        for member in EVERYBODY:
            print(f"    participant {member}: {before[member].value}, then {end[member].value}")
    async with bft.connect(home, identity=identity) as client:
        ends = await replicated(client)
    print(f"\nThe cluster decides, {len(ends)} partitions: {sum(map(is_split, ends))} times.")


if __name__ == "__main__":
    if len(sys.argv) != 2:
        sys.exit("usage: python docs/examples/three_phase_commit.py HOME, the directory of a cluster")
    asyncio.run(main(sys.argv[1]))
