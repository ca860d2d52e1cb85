"""Plain operations of several requests are executed in one call, and nobody can tell."""

import random

import pytest
from msgspec.structs import replace

from bft.core.messages import Request
from bft.statemachine import kv
from bft.statemachine.replicated import ReplicatedState
from tests.unit.core.test_version_1 import NAMES, Script


class Together(ReplicatedState):
    joined = 0  # operations that were executed with those of other requests

    def apply_plain(self, asked, **limits):
        results = super().apply_plain(asked, **limits)
        self.joined += len(results)
        return results


class OneByOne(ReplicatedState):
    def is_plain(self, operation, client_name):
        return False


def _pair():
    """The same replica twice; the second one executes each request by itself."""
    scripts = Script(lambda _: None), Script(lambda _: None)
    scripts[0].state.__class__, scripts[1].state.__class__ = Together, OneByOne
    return scripts


def _request(chance: random.Random, script: Script) -> Request:
    key = b"k%d" % chance.randrange(12)
    operation = chance.choice(
        [
            *[kv.encode_put(key, bytes(chance.choice((0, 9, 900, 3000, 5000))))] * 40,
            kv.encode_put(key, b"", ttl=0.5),
            kv.encode_get(key),
            kv.encode_delete(key),
            b"\x93\x01\xc4",
        ]
    )
    operations = (operation,) * chance.choice((1,) * 15 + (2,))
    request = script.call(chance.choice(NAMES[1:]), *operations, skip=chance.choice((0,) * 20 + (1, 13)))
    return replace(request, acked=chance.choice((0, *[request.acked] * 9, request.number + 5)))


def test_results_and_state_are_those_of_one_request_after_the_other():
    for seed in range(2):
        chance = random.Random(seed)
        together, apart = _pair()
        requests = list(map(together.register, NAMES))
        for number in range(40):
            apart.now_ns = together.now_ns
            assert together.batch("", *requests) == apart.batch("", *requests), (seed, number)
            if number == 30:
                limit = together.state.store_bytes + 1000
                together.state.store_bytes_max = apart.state.store_bytes_max = limit
            requests = [_request(chance, together) for _ in range(16)]
            requests += chance.sample(requests, 2)
            if number % 3 == 0:
                chance.shuffle(requests)
            if number in (15, 20):
                words = ("set-quota", b"k", 9000 if number == 15 else None, None)
                requests.insert(chance.randrange(12), together.order("admin", *words))
        assert together.state.joined > 100


def test_a_client_without_rights_is_refused_among_others():
    together, apart = _pair()
    told = []
    for script in (together, apart):
        script.batch("", *map(script.register, NAMES))
        script.batch("", script.order("admin", "grant-role", "admin", "root"), script.order("admin", "enable"))
        told.append(script.batch("", *[script.call(name, kv.encode_put(b"a", b"1")) for name in NAMES]))
    assert told[0] == told[1]
    assert together.state.get_system(b"rights")


def test_clients_with_different_rights_and_quotas_are_executed_together_as_one_after_the_other():
    chance = random.Random(0)
    together, apart = _pair()
    orders: list[tuple[object, ...]] = [("grant-role", "admin", "root"), ("enable",), ("set-quota", b"k1", 9000, 2)]
    for number, name in enumerate(NAMES[1:]):
        permission = ("grant-permission", name, "readwrite", b"k%d" % number, b"k9")
        orders += [("add-role", name), permission, ("grant-role", name, name)]
    for script in (together, apart):
        script.batch("", *map(script.register, NAMES))
        for words in orders:
            script.batch("", script.order("admin", *words))
    for number in range(40):
        requests = [_request(chance, together) for _ in range(16)]
        assert together.batch("", *requests) == apart.batch("", *requests), number
    assert together.state.joined > 50


@pytest.mark.parametrize("limits", [(4500, None), (None, 1)], ids=["bytes", "keys"])
def test_a_quota_refuses_a_request_whatever_a_later_one_writes(limits):
    for script in _pair():
        script.batch("", *map(script.register, NAMES))
        script.batch("", script.order("admin", "set-quota", b"", *limits))
        script.batch("", script.call("ada", kv.encode_put(b"a", bytes(3000))))
        writes = (kv.encode_put(b"b", bytes(3000)), kv.encode_put(b"a", b""))
        script.batch("", *[script.call("ada", write) for write in writes])
        assert script.state.store_bytes < 1000


def test_a_full_store_refuses_a_request_though_a_later_one_makes_room():
    told = []
    for script in _pair():
        script.batch("", script.register("ada"))
        script.batch("", script.call("ada", kv.encode_put(b"a", bytes(3000))))
        script.state.store_bytes_max = script.state.store_bytes + 1000
        writes = (kv.encode_put(b"b", bytes(3000)), kv.encode_put(b"a", b""))
        told.append(script.batch("", *[script.call("ada", write) for write in writes]))
        assert script.state.store_bytes < 1000
    assert told[0] == told[1]


def test_the_history_is_cut_into_the_same_segments():
    for size in range(970, 975):  # some of these fill a segment but for a few bytes
        together, apart = _pair()
        together.batch("", together.register("ada"))
        requests = [together.call("ada", kv.encode_put(b"%c" % key, bytes(size))) for key in range(65, 77)]
        apart.batch("", apart.register("ada"))
        assert together.batch("", *requests) == apart.batch("", *requests)
