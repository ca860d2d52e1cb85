"""What `--hosts` sends to a host, and what it accepts from one."""

import subprocess
import sys
from importlib import metadata
from unittest.mock import AsyncMock, Mock

import pytest

from bft.errors import EnvironmentFailure
from bft.ops.machines import ssh
from bft_bench.hosts import build, cluster
from bft_bench.hosts.connection import Connection, close_all


async def answer_of(monkeypatch, script: str, timeout_s: float = 60) -> object:
    """Call a host that runs a shell script when the call arrives."""
    monkeypatch.setattr(ssh, "command", lambda *_: ["sh", "-c", f"grep -q clock; {script}"])
    connection = Connection("a", ["python3"])
    try:
        return await connection.call("clock", returns=float, timeout_s=timeout_s)
    finally:
        close_all([connection])


async def test_login_messages_and_unrequested_answers_are_ignored(monkeypatch):
    script = r"""printf 'Welcome\n[0,"\377",""]\n[7,1,""]\n[0,2.5,""]\n[0,3,""]\n'"""
    assert await answer_of(monkeypatch, script) == 2.5


@pytest.mark.parametrize(
    ("script", "says"),
    [
        ("""echo '[0,"noon",""]'""", "on a: invalid answer"),
        (r"""printf %s '[0,null,"\u001b[2J\nok"]'""", "on a: "),
        ("echo python3: not found; exit 127", "failed on a: python3: not found"),
        ("""echo '[7,1,""]'; printf %09999d 1; exit 255""", "lost the connection to a"),
    ],
)
async def test_a_bad_answer_becomes_one_printable_line_that_names_the_host(monkeypatch, script, says):
    with pytest.raises(EnvironmentFailure, match=says) as raised:
        await answer_of(monkeypatch, script)
    assert str(raised.value).isprintable()
    assert len(str(raised.value)) < 1000


async def test_a_host_that_never_answers_does_not_hang_the_run(monkeypatch):
    with pytest.raises(EnvironmentFailure, match="did not finish"):
        await answer_of(monkeypatch, "cat", timeout_s=0.01)


async def test_a_host_behind_nat_with_a_fast_clock_gets_the_dialled_address_and_its_offset(monkeypatch):
    answers = {"listen": ("10.0.0.1", 20_000), "describe": {}, "wall_clock_s": 1007.0}
    remote = cluster.RemoteReplica(Mock(host="a", call=AsyncMock(side_effect=lambda method, **_: answers[method])))
    monkeypatch.setattr(cluster, "time", Mock(time=lambda: 1000.0, monotonic=lambda: 50.0))
    monkeypatch.setattr(cluster, "_dialled_by_ssh", AsyncMock(return_value=["192.0.2.1"]))
    monkeypatch.setattr(cluster, "round_trip_ms", lambda host, _: 3.0 if host == "192.0.2.1" else "timed out")
    assert (await remote.survey()).clock_offset_ms == 7000
    assert (remote.listen.host, remote.peer.host) == ("10.0.0.1", "192.0.2.1")


def test_a_service_travels_with_its_imports_and_its_libraries_are_pinned(tmp_path, monkeypatch):
    (tmp_path / "shop.py").write_text("import json, bft, shop_prices\n")
    (tmp_path / "shop_prices.py").write_text("import shop, cffi, not_installed\n")
    (tmp_path / "shop_secrets.py").touch()
    monkeypatch.syspath_prepend(tmp_path)
    monkeypatch.setattr(metadata, "packages_distributions", lambda: {"cffi": ["cffi"]})  # which is slow
    files, libraries = build._user_code({"shop"})
    assert files.keys() == {"shop.py", "shop_prices.py"}
    assert build._pinned(libraries) == [f"{name}=={metadata.version(name)}" for name in ("cffi", "pycparser")]


@pytest.mark.parametrize(
    "create",
    [
        "from bft_bench.hosts.server import Installation; Installation().create('')",
        "from bft_bench.janitor import workplace; workplace().__enter__()",
    ],
    ids=["installation", "run"],
)
def test_a_process_that_ends_before_its_janitor_starts_leaves_no_directory(tmp_path, monkeypatch, create):
    monkeypatch.setenv("TMPDIR", str(tmp_path))
    end = "import os, subprocess; subprocess.Popen.__init__ = lambda *_, **__: os._exit(7)"
    assert subprocess.run([sys.executable, "-c", f"{end}; {create}"], check=False).returncode == 7
    assert list(tmp_path.iterdir()) == []
