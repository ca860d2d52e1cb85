"""What an outcome says about its request."""

from bft import kv
from bft.common.codec.signer import KeySigner
from bft.protocol.messages import Batch
from bft.protocol.parameters import SECOND
from bft.protocol.rules.versions import NEWEST
from tests.helpers.execution.script import DOMAIN, KEYS, START_NS, Script


def test_an_outcome_keeps_the_client_name_and_the_original_batch_time() -> None:
    script = Script(kv.KeyValue(), version=NEWEST)
    script.batch("a session opens", script.register("ada"))
    request = KeySigner(KEYS["ada"], DOMAIN).sign(script.call("ada", kv.encode_status()))
    (first,) = script.execution.execute(Batch(START_NS + SECOND, (request,))).outcomes
    assert (first.name, first.time_ns) == ("ada", START_NS + SECOND)
    script.execution.checkpoint()
    script.execution.adopt(script.execution.last_executed)
    assert script.execution.execute(Batch(START_NS + 2 * SECOND, (request,))).outcomes == (first,)
