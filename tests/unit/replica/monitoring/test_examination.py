"""EXAMINE shows an administrator no more than its member's disk and the policy do."""

from pathlib import Path

import pytest

from bft.governance.policy import Policy
from bft.state.system_records import SystemRecord
from bft.state.tree_keys import application_key
from tests.unit.replica.examined import Examined

KEY = application_key(b"stamps/a")


def examined(data: Path, member: str = "", start: bytes = b"", end: bytes | None = None) -> Examined:
    """With access control; the administrator of `member` may read these keys."""
    replica, grants = Examined(data), [("grant", f"{member}/admin", "reader")] if member else []
    replica.set_policy(
        Policy([("access-control",), ("role", "reader"), ("permit", "reader", "read", start, end), *grants])
    )
    return replica


def test_running_a_replica_does_not_reveal_other_members_clients_or_keys(tmp_path: Path) -> None:
    replica = examined(tmp_path)
    step = replica.ask(3)["steps"][2]
    assert (step["client"], step["operation"]) == ("", "")
    assert step["keys"]
    assert b"stamps".hex() not in str(step)
    assert replica.ask(key=KEY) == {}


def test_a_member_with_a_replica_sees_the_names_of_readable_keys(tmp_path: Path) -> None:
    step = examined(tmp_path, "north", b"stamps/", b"stamps0").ask(3)["steps"][2]
    assert KEY.hex() in dict(step["keys"])


def test_digests_with_a_public_salt_require_full_read_access(tmp_path: Path) -> None:
    replica = examined(tmp_path, "south")
    plain, keyed = replica.ask(3, member="south")["steps"][2], replica.ask(3)["steps"][2]
    assert not {digest for _, digest in plain["keys"]} & {digest for _, digest in keyed["keys"]}
    assert (plain["results"], plain["writes"]) != (keyed["results"], keyed["writes"])


@pytest.mark.parametrize("seq", [0, 3])
def test_a_member_without_a_replica_cannot_even_see_digests(tmp_path: Path, seq: int) -> None:
    assert examined(tmp_path, "south", b"stamps/", b"stamps0").ask(seq, member="south") == {}


def test_full_read_access_reveals_the_arguments_even_without_a_replica(tmp_path: Path) -> None:
    step = examined(tmp_path, "south").ask(3, member="south")["steps"][2]
    assert bytes.fromhex(step["operation"]) == b'["stamp",{"key":"a"}]'


def test_seeing_a_value_requires_permission_to_read_its_key(tmp_path: Path) -> None:
    replica = examined(tmp_path, "north", b"stamps/", b"stamps0")
    assert replica.ask(key=KEY) == {"is_readable": True, "value": b"noon".hex()}
    assert replica.ask(key=application_key(b"count")) == {}


def test_access_to_service_keys_does_not_expose_system_records(tmp_path: Path) -> None:
    key = SystemRecord.POLICY.tree_key()
    assert examined(tmp_path, "north", key, key + b"\0").ask(key=key) == {}


def test_a_discarded_batch_has_no_execution_steps(tmp_path: Path) -> None:
    assert Examined(tmp_path).ask((1 << 64) - 1) == {}
