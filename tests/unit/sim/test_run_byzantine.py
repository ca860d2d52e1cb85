"""The entry point of faulty replica processes, and the Byzantine replica."""

import random

import pytest

from bft.consensus.effects import Broadcast, Effect, Send
from bft.consensus.events import Event, Instant, Received, Start
from bft.errors import ExitCode
from bft.execution.executor import BatchExecutor
from bft.kv import KeyValue, encode_get
from bft.protocol.messages import Authenticated, Commit, Evidence, FetchBatches
from bft.protocol.parameters import Parameters
from bft.sim.behaviours.lie_counter import LieCounter
from bft.sim.behaviours.replica import ByzantineReplica, ByzantineState
from bft.sim.byzantine import Behaviour, BehaviourContext, parse
from bft.sim.run_byzantine import main
from bft.sim.signatures.symbolic import Registry, SymbolicMemberKeys, SymbolicSigner

NOW = Instant(10**9, 10**18)


def replica(behaviour: Behaviour) -> ByzantineReplica:
    lies = LieCounter(behaviour, lambda: 0)
    state = ByzantineState(KeyValue(), behaviour, lies)
    return ByzantineReplica(
        id=0,
        parameters=Parameters(n=4),
        signer=SymbolicSigner(Registry(4), 0),
        executor=BatchExecutor(Parameters(n=4), SymbolicMemberKeys(), state),
        state=state,
        behaviour=behaviour,
        chance=random.Random(0),
        lies=lies,
    )


def sends(effects: list[Effect]) -> list[Effect]:
    return [effect for effect in effects if isinstance(effect, Send | Broadcast)]


def test_outgoing_effects_pass_through_the_behaviour():
    assert sends(replica(Behaviour()).step(Start(), NOW))
    assert sends(replica(parse("silent")).step(Start(), NOW)) == []


def test_incoming_events_pass_through_the_behaviour():
    class Deaf(Behaviour):
        def hear(self, event: Event, context: BehaviourContext):
            return ()

    assert replica(Deaf()).step(Start(), NOW) == []


def test_the_next_deadline_includes_the_wake_time_of_the_behaviour():
    faulty = replica(parse("delay(ms=5)"))
    faulty.step(Start(), NOW)
    assert faulty.next_deadline_ns == NOW.monotonic_ns + 5_000_000


def test_a_byzantine_replica_neither_receives_nor_spreads_evidence_against_itself():
    registry = Registry(4)
    first, second = (registry.mint(Commit(0, 1, digest, 0)) for digest in (b"a" * 32, b"b" * 32))
    faulty = replica(parse("stale"))
    assert sends(faulty.step(Received(1, Evidence(first, second)), NOW)) == []
    assert faulty.evidence == []


def test_a_query_may_be_answered_from_an_old_state():
    behaviour = parse("stale_reads")
    state = ByzantineState(KeyValue(), behaviour, LieCounter(behaviour, lambda: 0))
    first = state.reads.query(encode_get(b"k"), client=b"c" * 32, client_name="c")
    assert state.reads.query(encode_get(b"k"), client=b"c" * 32, client_name="c") is first


@pytest.mark.parametrize(("number", "count"), [(0, 1), (7, 0)])
def test_the_equivocator_falsifies_fast_reads_but_executes_ordered_reads_correctly(number, count):
    behaviour = parse("equivocate")
    lies = LieCounter(behaviour, lambda: 0)
    reads = ByzantineState(KeyValue(), behaviour, lies).reads
    results, _ = reads.query_within((encode_get(b"k"),), client=b"c" * 32, client_name="c", budget=1000, number=number)
    assert results.count(b"\x00lie") == lies.total == count


@pytest.mark.parametrize("spec", ["nonsense", "silent@soon", "after(2s)"])
def test_an_invalid_behaviour_exits_with_code_3_and_a_one_line_error(tmp_path, capsys, spec):
    assert main([str(tmp_path), "--behaviour", spec]) == ExitCode.CONFIGURATION
    err = capsys.readouterr().err
    assert err.startswith(f"error: invalid behaviour '{spec}'")
    assert err.count("\n") == 1


def test_the_garbage_signatures_behaviour_changes_only_the_signature():
    statement = Registry(4).mint(Commit(0, 1, b"d" * 32, 0))
    signer = SymbolicSigner(Registry(4), 0)
    context = BehaviourContext(0, 4, signer, random.Random(0), 0)
    sent = parse("garbage_signatures").transform([Send(1, statement), Send(1, FetchBatches(0))], context)
    assert sent[0] == Send(1, Authenticated(statement.message, statement.payload, bytes(64)))
    assert sent[1] == Send(1, FetchBatches(0))
