"""The largest value that etcd's clients expect to be accepted works on every data path."""

from contextlib import AsyncExitStack, aclosing

import bft
from bft import kv
from bft.execution.replicated_state import ReplicatedState
from bft.protocol.contract.results import Ok, decode_result
from bft.service import StateMachine
from tests.helpers.nodes.cluster import make_cluster, replica_config, running
from tests.helpers.nodes.fake_replicas import until
from tests.integration.sdk_clients import client_of
from tests.integration.watching import take

KEY = b"k" * kv.KEY_BYTES_MAX
LARGEST = b"v" * kv.VALUE_BYTES_MAX


async def test_the_largest_value_works_in_reads_watches_proofs_and_catch_up(tmp_path):
    make_cluster(tmp_path, checkpoint_interval=4, window=8, archive_batches_max=4)
    async with AsyncExitStack() as stack:
        for replica in range(3):
            await stack.enter_async_context(running(replica_config(tmp_path, replica)))
        client = await stack.enter_async_context(client_of(tmp_path))
        first = await client.put(KEY, LARGEST)
        guarded = [bft.Compare.mod_revision(KEY, "<", first + 1).up_to(None)]
        written = await client.txn(guarded, [bft.Put(KEY, LARGEST), bft.Get(KEY)])
        entry = await client.get(KEY)
        assert entry is not None
        assert (entry.value, entry.mod_revision) == (LARGEST, written.revision)
        async with aclosing(client.watch(KEY, since=first, previous=True)) as changes:
            assert [event.entry.value for event in await take(changes, 2) if event.entry is not None] == [LARGEST] * 2
        for number in range(40):
            await client.put(b"%d" % number, b"")
        assert (await client.prove(KEY)).entry == entry
        states: list[ReplicatedState] = []

        def make_state(service: StateMachine) -> ReplicatedState:
            states.append(ReplicatedState(service))
            return states[-1]

        late = await stack.enter_async_context(running(replica_config(tmp_path, 3), make_state=make_state))
        await until(lambda: late.core.last_executed >= 40)
        assert late.counters.executed_batches < 40
        answer = decode_result(states[0].reads.query(kv.encode_get(KEY), client=bytes(32), client_name="test"))
        assert isinstance(answer, Ok)
        assert kv.decode_get(answer.value) == entry
