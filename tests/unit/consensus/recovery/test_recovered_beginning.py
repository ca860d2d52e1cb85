"""A replica that restarts before the first stable checkpoint of an epoch."""

from bft.consensus.replica import Replica
from bft.execution.executor import BatchExecutor
from bft.execution.replicated_state import ReplicatedState
from bft.kv import KeyValue
from bft.protocol.messages import CheckpointCertificate
from bft.protocol.parameters import Beginning, Parameters
from bft.sim.signatures.symbolic import Registry, SymbolicMemberKeys, SymbolicSigner


def test_recovery_restores_the_complete_starting_checkpoint_of_an_epoch():
    """A snapshot stores only the sequence number and the root.

    A replica once mistook a copy of its own VIEW-CHANGE for a different message because the other fields were missing.
    """
    begins = Beginning(128, b"r" * 32, view=1, previous=(0, 1, 2, 3))
    parameters, state = Parameters(n=4, begins=begins), ReplicatedState(KeyValue())
    executor = BatchExecutor(parameters, SymbolicMemberKeys(), state)
    replica = Replica(
        id=1, parameters=parameters, signer=SymbolicSigner(Registry(4), 1), executor=executor, state=state
    )
    replica.recover([], CheckpointCertificate((), Beginning(begins.seq, begins.root)))
    assert replica.stable == CheckpointCertificate((), begins)
