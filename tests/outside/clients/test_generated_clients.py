"""Clients from OpenAPI Generator call a real gateway.  `make clients` runs the programs in tests/outside/clients."""

import os
import shutil
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from bft.ops.free_addresses import free_base_port
from tests.helpers.processes.cluster import make, serving, stop
from tests.helpers.services import showroom

GENERATOR = os.environ.get("GENERATOR", "")  # a virtual environment with the generator and the Python client's needs
pytestmark = [
    pytest.mark.e2e,
    pytest.mark.slow,
    pytest.mark.timeout(600),
    pytest.mark.skipif(not GENERATOR, reason="run `make clients`"),
    pytest.mark.needs("java"),
]

PROGRAMS = Path(__file__).parent
GO_LIBRARIES = "/usr/share/gocode"
JAVA_ANNOTATIONS = "/usr/share/java/geronimo-annotation-1.3-spec.jar"
EXPECTED = f"changed []\nchanged []\nbalance {showroom.LARGE}\nrefused sold_out\n"


@pytest.fixture(scope="module")
def url(tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    folder = tmp_path_factory.mktemp("clients")
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("PYTHONPATH", str(PROGRAMS), prepend=os.pathsep)
        patch.syspath_prepend(PROGRAMS)
        cluster = make(folder / "c", "--service", "showroom:Showroom")
        try:
            cluster.up()
            address = f"127.0.0.1:{free_base_port(1)}"
            with serving(folder, sys.executable, "-m", "bft.cli.main", "http", "c", "--listen", address):
                yield f"http://{address}"
        finally:
            stop(cluster)


@pytest.fixture(autouse=True)
def _among_the_programs(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(shutil.copytree(PROGRAMS, tmp_path / "programs"))


def run(*command: str | Path, **environment: str) -> str:
    done = subprocess.run(command, env=os.environ | environment, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout[-3000:] + done.stderr[-3000:]
    return done.stdout


def jar() -> Path:
    return next(Path(GENERATOR).glob("lib/*/site-packages/openapi_generator_cli/*.jar"))


def generate(url: str, options: str) -> None:
    words = ("generate", "-i", f"{url}/openapi.json", "-o", "src/generated", *options.split())
    run("java", "-XX:TieredStopAtLevel=1", "-jar", jar(), *words)


@pytest.mark.needs("go", f"{GO_LIBRARIES}/src/gopkg.in/validator.v2/validator.go")
def test_a_go_client_round_trips_every_type_and_decodes_a_refusal(url: str) -> None:
    generate(url, "-g go -p useOneOfDiscriminatorLookup=true,disallowAdditionalPropertiesIfNotPresent=false")
    printed = run(
        "go", "run", "main.go", url, GO111MODULE="off", CGO_ENABLED="0", GOPATH=f"{Path.cwd()}:{GO_LIBRARIES}"
    )
    assert printed == EXPECTED


@pytest.mark.needs("javac", JAVA_ANNOTATIONS)
def test_a_java_client_round_trips_every_type_and_decodes_a_refusal(url: str) -> None:
    """The generator's jar provides Jackson, including the module for times, which Debian does not package."""
    generate(url, "-g java -p library=native,openApiNullable=false,useOneOfDiscriminatorLookup=true")
    sources = Path("src/generated/src/main").rglob("*.java")
    run(
        "javac",
        "-J-XX:TieredStopAtLevel=1",
        "-proc:none",
        "-cp",
        f"{jar()}:{JAVA_ANNOTATIONS}",
        "-d",
        "built",
        "Main.java",
        *sources,
    )
    assert run("java", "-cp", f"built:{jar()}", "Main", url) == EXPECTED


@pytest.mark.needs("node", "tsc")
def test_a_typescript_client_round_trips_every_type_and_decodes_a_refusal(url: str) -> None:
    generate(url, "-g typescript-fetch -p dateLibrary=string")
    run("tsc", "--strictNullChecks", "--target", "es2020", "--module", "commonjs", "main.ts")
    assert run("node", "main.js", url) == EXPECTED


def test_a_python_client_round_trips_every_type_and_decodes_a_refusal(url: str) -> None:
    generate(url, "-g python")
    assert run(f"{GENERATOR}/bin/python", "main.py", url, PYTHONPATH="src/generated") == EXPECTED
