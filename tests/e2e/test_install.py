"""In a fresh environment, the wheel does what the first commands of docs/start.md say: `make test-install`."""

import os
import re
import subprocess
import sys
import zipfile
from pathlib import Path

import pytest

from bft.ops.free_addresses import free_base_port
from tests.helpers.processes.wheels import build_wheel, install_wheel
from tests.helpers.repository import ROOT

pytestmark = [pytest.mark.e2e, pytest.mark.slow, pytest.mark.timeout(600)]

START = (ROOT / "docs" / "start.md").read_text()


@pytest.fixture(scope="module")
def wheel(tmp_path_factory: pytest.TempPathFactory) -> Path:
    return build_wheel(tmp_path_factory.mktemp("dist"))


@pytest.fixture(scope="module")
def installed(wheel: Path, tmp_path_factory: pytest.TempPathFactory) -> Path:
    return install_wheel(wheel, tmp_path_factory.mktemp("installed"))


def first_commands() -> str:
    """The page up to the killed primary, as one shell script."""
    tour = START[START.index("## Start a cluster") : START.index("## Kill the primary")]
    blocks = re.findall(r"^```(\w*)\n(.*?)^```$", tour, re.MULTILINE | re.DOTALL)
    script = "".join(f"python - <<'END'\n{code}END\n" if language else code for language, code in blocks)
    return script.replace("cluster init mycluster", f"cluster init mycluster --base-port {free_base_port(4)}")


def test_every_top_level_name_in_the_wheel_has_the_bft_prefix(wheel: Path) -> None:
    with zipfile.ZipFile(wheel) as archive:
        names = {name.split("/")[0] for name in archive.namelist()}
    packages = {name for name in names if not name.endswith(".dist-info")}
    assert packages == {"bft", "bft_bench", "bft_crypto", "bft_deploy"}


def test_the_hosts_get_the_files_of_the_wheel_from_an_installation_and_from_a_checkout(
    wheel: Path, installed: Path, tmp_path: Path
) -> None:
    def files_in(path: Path) -> dict[str, bytes]:
        with zipfile.ZipFile(path) as archive:
            return {name: archive.read(name) for name in archive.namelist() if ".dist-info/" not in name}

    for name, scripts in {"installation": installed, "checkout": Path(sys.executable).parent}.items():
        subprocess.run([scripts / "bft", "cluster", "files", "--out", name], cwd=tmp_path, check=True)
        assert files_in(tmp_path / name / wheel.name) == files_in(wheel)


def test_the_wheel_contains_the_sealing_module_and_its_types(wheel: Path) -> None:
    with zipfile.ZipFile(wheel) as archive:
        assert {"bft/gateways/http/seal.js", "bft/gateways/http/seal.d.ts"} <= set(archive.namelist())


def test_the_installed_command_writes_the_verifier_page(installed: Path, tmp_path: Path) -> None:
    subprocess.run([installed / "bft", "receipt", "page", "--out", "page.html"], cwd=tmp_path, check=True)
    assert (tmp_path / "page.html").read_bytes() == (ROOT / "bft" / "common" / "proofs" / "verify.html").read_bytes()


def test_the_manuals_first_commands_work_alongside_user_modules(installed: Path, tmp_path: Path) -> None:
    for name in ("bench", "crypto", "deploy"):
        (tmp_path / f"{name}.py").write_text("raise SystemExit('a module of the user was imported')\n")
    environment = {name: value for name, value in os.environ.items() if name != "PYTHONPATH"}
    environment["PATH"] = f"{installed}{os.pathsep}{os.defpath}"
    script = f"set -e; trap 'bft cluster down mycluster' EXIT\n{first_commands()}"
    typed = subprocess.run(
        ["bash", "-c", script], cwd=tmp_path, env=environment, capture_output=True, text=True, check=False
    )
    assert typed.returncode == 0, typed.stderr
    for said in ("hello", "True b'alice'", "True b'bob'", "valid"):
        assert said in typed.stdout
