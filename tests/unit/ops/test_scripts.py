"""The functions that the manual lists for scripts have the guards and the steps of their commands."""

import time
from datetime import UTC, datetime, timedelta
from pathlib import Path
from unittest.mock import AsyncMock, Mock

import pytest

from bft.errors import ConfigurationError, InvalidArgument
from bft.governance.policy import PolicyChange
from bft.ops.founding.first_policy import default_rights
from bft.ops.founding.new_cluster import Terms, configuration
from bft.ops.founding.provisioning import MemberPlan, create_member
from bft.ops.founding.revocation import revoke_certificates
from bft.ops.governance.membership import propose_change
from bft.ops.governance.policy_file import apply_policy
from bft_crypto.key_files import Protection


@pytest.fixture
def own(tmp_path):
    """An administrator of a consortium of five with the default policy."""
    plans = [MemberPlan(name=name, replicas=1, base_port=port) for port, name in enumerate("abcde", 1)]
    cluster = configuration([create_member(tmp_path / plan.name, plan)[0] for plan in plans], Terms())
    own = AsyncMock(cluster=cluster, directory=tmp_path / "a", report=Mock())
    own.client.status = Mock(return_value=Mock(primary=0))
    own.admin.policy.return_value = cluster.policy
    return own


async def test_a_member_is_removed_together_with_its_rights(own):
    await propose_change(own, leaves="e")
    grants = {rule for rule in default_rights("e") if rule[0] == "grant"}
    assert set(PolicyChange.decode(own.propose.await_args.kwargs["policy"]).removed) == grants


async def test_a_policy_that_suspends_an_unknown_operation_is_not_proposed(own, tmp_path):
    own.admin.declarations.return_value = {"operations": {"sell": {}}}
    (tmp_path / "policy.toml").write_text('access_control = true\nsuspended = ["sel"]')
    with pytest.raises(ConfigurationError, match="expected one of sell"):
        await apply_policy(own, tmp_path / "policy.toml")
    own.propose.assert_not_awaited()


@pytest.mark.parametrize(
    ("plan", "reason"),
    [
        (MemberPlan(), "is reserved"),
        (MemberPlan(name="north", keep=Path("old"), protection=Protection(passphrase=True)), "retain"),
    ],
)
def test_a_member_that_the_command_would_refuse_is_not_created(tmp_path, plan, reason):
    with pytest.raises(InvalidArgument, match=reason):
        create_member(tmp_path / "new", plan)


def test_a_cutoff_without_a_time_zone_is_in_utc(tmp_path, monkeypatch):
    in_an_hour = datetime.now(UTC).replace(tzinfo=None) + timedelta(hours=1)
    try:
        with monkeypatch.context() as patched:
            patched.setenv("TZ", "JST-9")  # here that time has passed
            time.tzset()
            with pytest.raises(InvalidArgument, match="is in the future"):
                revoke_certificates(tmp_path, [], issued_before=in_an_hour)
    finally:
        time.tzset()
