"""Follows docs/operating/deploy.md on hosts with real sshd and systemd.  `make hosts` also runs the slow tests."""

import json
import re
import shutil
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

import bft
from bft.errors import ExitCode
from tests.helpers.processes import till
from tests.helpers.processes.cluster import ProcessCluster, stop, wait_until
from tests.helpers.processes.old_releases import (
    OLD_VERSION,
    SWITCHED_EXECUTION,
    old_release,
    set_execution,
    unpack_old_sources,
)
from tests.helpers.processes.shop import SERVICE, ShopCode
from tests.helpers.processes.wheels import build_wheel, install_wheel
from tests.helpers.repository import ROOT
from tests.outside.hosts.machines import Network, kill, network_in, offer_wheels

pytestmark = [pytest.mark.e2e, pytest.mark.timeout(2400)]

HOSTS = (1, 2, 3, 4)
INSTALL = "bft cluster install prod"
OS = "msgpack.os"  # a confined release reaches it only through a library, and every host has this one


@pytest.fixture
def network(tmp_path: Path) -> Iterator[Network]:
    with network_in(tmp_path) as network:
        yield network


def commands(heading: str, block: int = 0) -> list[str]:
    """Return the lines of a code block under a heading of the page."""
    section = (ROOT / "docs/operating/deploy.md").read_text().split(f"# {heading}\n")[1].split("\n#")[0]
    return str(re.findall(r"```sh\n(.*?)```", section, re.DOTALL)[block]).splitlines()


def follow(network: Network, heading: str, block: int = 0) -> str:
    return "".join(map(network.type, commands(heading, block)))


def advised(output: str, after: str) -> list[str]:
    """Return the commands that a line of the output suggests after these words."""
    line = next(line for line in output.splitlines() if after in line)
    return re.findall("`([^`]+)`", line.partition(after)[2])


def as_root(network: Network, host: int, script: str) -> str:
    return network.type(f"ssh 10.0.0.{host} sudo sh -e << 'END'\n{script}\nEND")


def healthy(network: Network, directory: str = "prod") -> list[int]:
    """Wait until all replicas vote, and return their process ids."""

    def tolerates_a_fault() -> bool:
        network.type(f"bft cluster status {directory} --json > status.json || true")
        return bool(json.loads((network.home / "status.json").read_text())["tolerates"])

    wait_until(tolerates_a_fault)
    return [each["pid"] for each in json.loads((network.home / "status.json").read_text())["replicas"]]


def running_versions(network: Network) -> set[str]:
    healthy(network)
    ask = "import json, urllib.request as r; print(json.load(r.urlopen('http://127.0.0.1:7300/status'))['version'])"
    return {as_root(network, host, f'python3 -c "{ask}"').strip() for host in HOSTS}


def await_line(process: subprocess.Popen[str], text: str) -> None:
    assert process.stdout is not None
    assert any(text in line for line in process.stdout), f"the command ended without printing {text!r}"


@contextmanager
def beside_a_writer(network: Network) -> Iterator[None]:
    """Fails if a write fails or is lost."""
    writer = network.start(f"PYTHONPATH={ROOT} python -m tests.outside.kubernetes.writer prod")
    yield
    output, _ = writer.communicate("\n")
    assert writer.returncode == 0, output
    network.type(f"echo writes, and the longest in seconds: {output.splitlines()[-1]}")


def secrets_in(directory: Path) -> dict[str, str]:
    return {str(key.relative_to(directory)): key.read_text().splitlines()[1] for key in directory.rglob("*.key")}


def assert_has_only_key(network: Network, host: int, replica: int, secrets: dict[str, str]) -> None:
    """Search everything that the host has written, and everything that was printed."""
    patterns = [f"--regexp={each}" for each in secrets.values()]
    search = ["grep", "--recursive", "--fixed-strings", "--only-matching", "--text", *patterns]
    found = subprocess.run(search, cwd=network.disk(host), capture_output=True, text=True, check=False).stdout
    own = f"replica-{replica}/replica.key"
    assert found.split() == [f"var/lib/bft/{own}:{secrets[own]}"]
    assert not any(secret in network.output for secret in secrets.values())


def assert_second_run_changes_nothing(network: Network, directory: str = "prod") -> None:
    pids = healthy(network, directory=directory)
    assert set(re.findall(r"changed=(\d+)", network.type(f"deploy/install.sh {directory} --verbose"))) == {"0"}
    assert healthy(network, directory=directory) == pids


def assert_benchmark_spares_production(network: Network) -> None:
    command = re.findall(
        r"^bft bench run --hosts .*", (ROOT / "docs/reference/benchmark.md").read_text(), re.MULTILINE
    )[0]
    pids = healthy(network)
    network.type(command.replace("a,b,c,d", ",".join(f"10.0.0.{host}" for host in HOSTS)))
    result = json.loads(next(network.home.glob("bench-results/*/result.json")).read_text())
    assert result["safe"]
    assert result["figures"]["faults"][0]["convicted_after_s"] is not None
    assert healthy(network) == pids
    wait_until(lambda: not any(list(network.disk(host).glob("var/tmp/bft-bench-*")) for host in HOSTS))


@pytest.mark.slow
def test_a_member_of_a_consortium_installs_and_controls_only_its_own_replica(network: Network) -> None:
    network.boot(1)
    network.type("bft member init north --host 10.0.0.1 && bft member init south --host 10.0.0.254 --replicas 3")
    network.type("for each in north south; do bft cluster found $each */*.card --anyway; done")
    secrets = secrets_in(network.home / "north")
    network.type(
        "ANSIBLE_DIFF_ALWAYS=1 bft cluster install north --new -vvv > verbose.log || { tail -40 verbose.log; false; }"
    )
    network.output += (network.home / "verbose.log").read_text()
    assert_has_only_key(network, 1, 0, secrets)
    assert not list(network.home.glob("north/**/replica.key"))
    try:
        network.type("bft cluster up south --timeout 120")
        assert_second_run_changes_nothing(network, "north")
        assert "replica 0 votes again" in network.type("bft cluster restart north --timeout 120")
        assert '"serving"' in network.type("bft cluster logs north --lines 100")
        assert network.type("bft cluster down north") == "replica 0 stopped\n"
        assert "was not installed" in network.type("bft cluster up north --replica 1", code=ExitCode.ENVIRONMENT)
    finally:
        stop(ProcessCluster(network.home / "south"))


@pytest.mark.slow
def test_members_without_a_checkout_install_their_application_from_a_wheel(network: Network, tmp_path: Path) -> None:
    wheel = build_wheel(tmp_path / "dist")
    scripts = install_wheel(wheel, tmp_path)
    wheel.unlink()
    network.environment["PATH"] = f"{scripts}:{network.environment['PATH']}"
    members = dict(zip(("north", "south", "east", "west"), HOSTS, strict=True))
    code = ShopCode(network.home / "code")
    for member, host in members.items():
        network.type(f"bft member init {member} --host 10.0.0.{host}")
    for member in members:
        network.type(f"BFT_RELEASE_PATH={code.directory} bft cluster found {member} */*.card --service {SERVICE}")
    shutil.rmtree(code.directory)
    network.boot(*HOSTS)

    libraries = network.home / "north/requirements.txt"
    libraries.write_text("idna==0.0")
    output = network.type("bft cluster install north --new", code=ExitCode.ENVIRONMENT)
    assert re.search(r"\nerror: 10.0.0.1: could not install .* with pip: .*No matching .* idna==0.0\n\Z", output)
    assert "{" not in output
    libraries.unlink()

    for member, host in members.items():
        assert f"10.0.0.{host}: install the unit: done" in network.type(f"bft cluster install {member} --new")
    assert network.type("bft call sell item=vase --cluster north").strip() == "100"
    assert network.type("bft call sell item=vase --cluster west").strip() == "200"
    assert_second_run_changes_nothing(network, "north")  # although the checkout's script makes that run


@pytest.mark.slow
def test_a_new_member_is_admitted_by_following_the_messages_and_backs_up_from_its_host(network: Network) -> None:
    network.boot(1)
    network.type("for n in 0 1 2 3; do bft member init m$n --host 10.0.0.254 --base-port 710$n; done")
    network.type("for each in m?; do bft cluster found $each m?/*.card; done")
    try:
        network.type("for each in m?; do bft cluster up $each --timeout 120; done")
        network.type("bft member init centre --host 10.0.0.1")
        install = advised(network.type("bft member join centre m0/cluster.toml"), "install it with")[0]
        shutil.copytree(network.home / "centre", network.home / "old-copy")
        network.type(install)
        network.type("bft member admit centre/centre.card --cluster m0")
        network.type("for each in m1 m2; do echo y | bft approve --cluster $each; done")
        network.type("bft kv put centre/price 7 --cluster centre")
        healthy(network, "centre")
        assert "votes again" in network.type("bft cluster restart centre --timeout 120")
        assert "from the files of replica 4" in network.type("bft backup centre --out centre.backup")
        network.type("bft backup verify centre.backup --cluster centre")
    finally:
        for number in range(4):
            stop(ProcessCluster(network.home / f"m{number}"))

    network.type("bft cluster install centre --uninstall --delete-data")
    assert "may be an old copy" in network.type("bft cluster install old-copy", code=ExitCode.UNAVAILABLE)
    assert not list(network.disk(1).glob("var/lib/bft/*"))


@pytest.mark.slow
def test_a_divergence_damage_and_a_lost_quorum_are_repaired_by_following_the_advice(network: Network) -> None:
    code = ShopCode(network.home / "code")
    network.environment["BFT_RELEASE_PATH"] = str(code.directory)

    def write_release(refund: str) -> None:
        code.install(refund=refund)
        with (code.directory / "shop.py").open("a") as source:
            source.write("\nimport idna, msgpack\n")

    write_release(refund=f"self.refunded.put(ctx, item, int.from_bytes({OS}.urandom(4)))")
    init, install, _ = commands("Four machines")
    network.type(f"{init} --service {SERVICE}")
    offer_wheels("idna==3.10")
    (network.home / "prod/requirements.txt").write_text("idna==3.10")
    network.boot(*HOSTS)
    as_root(network, 1, "mkdir -p /srv/disk /var/lib/bft/replica-0/data; mount --bind /srv/disk /var/lib/bft/*/data")
    network.type(install)
    pids = healthy(network)

    network.type("bft call refund item=vase --cluster prod")
    install_fix, resume = advised(network.type("bft doctor prod", code=ExitCode.DIVERGED), "fix the code")
    write_release(refund="pass")
    assert advised(network.type(resume, code=ExitCode.SERVICE), "this machine has") == [install_fix]
    status = json.loads(network.type("bft cluster status prod --json", code=ExitCode.DIVERGED))
    assert [each["pid"] for each in status["replicas"]] == pids
    network.type(install_fix)
    assert "the cluster has resumed" in network.type(resume)
    assert network.type("bft call sell item=vase --cluster prod").strip() == "100"
    network.type(advised(network.type("bft doctor prod"), "overridden the approval")[0])

    network.type("bft cluster down prod --replica 1")
    as_root(network, 2, "for base in /var/lib/bft/*/data/base-*; do echo damage > $base; done")
    network.type("bft cluster up prod", code=ExitCode.DATA_DIRECTORY)
    repair, start = advised(network.type("bft doctor prod"), "on 10.0.0.2 stopped")
    network.type(f"{repair} && {start}")
    healthy(network)

    assert network.type("bft call sell item=vase --cluster prod").strip() == "200"
    for host in (3, 4):
        network.wipe(host)
    network.boot(3, 4)
    shutil.rmtree(code.directory)  # only the hosts have the code now
    shutil.rmtree(network.home / "prod/releases")
    back_up, restore, install = commands("A lost quorum")
    assert advised(network.type("bft doctor prod", code=ExitCode.UNAVAILABLE), "gone for good") == [back_up]
    network.type(back_up)
    assert advised(network.type(restore), "install it with")[0] == install
    network.type(install)
    assert network.type("bft call sell item=vase --cluster prod-2").strip() == "300"
    pids = healthy(network, "prod-2")
    assert "replica" not in network.type("bft doctor prod-2").partition("\n")[2].replace("replicas", "")
    as_root(
        network, 1, "/opt/bft/current/bin/bft backup /var/lib/bft/*/data/discarded-prod-* --no-fresh --out /var/tmp/old"
    )
    assert not list(network.disk(1).glob("var/lib/bft/*/data/discarded-*/replica.key"))

    network.type("bft cluster down prod", code=ExitCode.ENVIRONMENT)
    network.type("bft cluster install prod --uninstall --delete-data")
    assert healthy(network, "prod-2") == pids

    (uninstall,) = commands("Uninstall")
    uninstall = uninstall.replace("prod", "prod-2")
    network.type(uninstall)
    assert not any((network.disk(host) / "opt/bft/versions").exists() for host in HOSTS)
    network.type("bft cluster install prod-2")
    assert network.type("bft call sell item=vase --cluster prod-2").strip() == "400"
    network.type(f"{uninstall} --delete-data")
    for host in HOSTS:
        assert not as_root(network, host, "find /var/lib/bft /opt -type f -not -path '/opt/python*'")
        assert not as_root(network, host, "find /etc/systemd -name 'bft*@?.service'")


@pytest.mark.slow
def test_four_hosts_are_installed_rebooted_wiped_and_measured_as_the_manual_says(network: Network) -> None:
    network.boot(*HOSTS)
    init, install, put = commands("Four machines")
    network.type(init)
    secrets = secrets_in(network.home / "prod")
    network.type(install)
    network.type(put)
    for host in HOSTS:
        assert_has_only_key(network, host, host - 1, secrets)
    assert_second_run_changes_nothing(network)
    follow(network, "Everyday commands")

    for host in HOSTS:
        network.power_off(host)
    network.boot(*HOSTS)
    healthy(network)

    with beside_a_writer(network):
        network.wipe(4)
        network.boot(4, image="bare")
        replace, install = commands("A wiped machine")
        assert f"`{replace}`" in network.type(install, code=ExitCode.ENVIRONMENT)
        assert not (network.disk(4) / "var/lib/bft").exists()
        replacing = network.start(replace)
        await_line(replacing, "bft cluster install")
        network.type(install)
        output, _ = replacing.communicate()
        assert replacing.returncode == 0, output
        healthy(network)
        network.type("bft cluster restart prod --replica 3")

    assert_benchmark_spares_production(network)

    for host in HOSTS:
        network.move(host, f"10.0.0.1{host}")
    network.type("bft cluster addresses prod " + " ".join(f"10.0.0.{host}=10.0.0.1{host}" for host in HOSTS))
    network.type(f"bft cluster down prod && {INSTALL}")
    network.type("bft cluster reconfigure prod --move 3 --host 10.0.0.14")
    assert "hello" in network.type("bft kv get greeting --cluster prod")


@pytest.mark.slow
def test_a_cluster_of_the_old_release_is_upgraded_and_rolled_back_without_a_failed_call(network: Network) -> None:
    network.boot(*HOSTS)
    checkout = network.home / "old"
    unpack_old_sources(checkout)
    offer_wheels((checkout / "deploy/requirements.lock").read_text())
    init = commands("Four machines")[0]
    old_path = f"PATH={old_release().script.parent}:$PATH"
    network.type(f"{old_path} {init}")
    set_execution(network.home / "prod", SWITCHED_EXECUTION)
    network.type(f"{old_path} {INSTALL} --new")
    assert running_versions(network) == {OLD_VERSION}

    with beside_a_writer(network):
        for block, version in [(0, bft.__version__), (1, OLD_VERSION), (0, bft.__version__), (2, bft.__version__)]:
            follow(network, "A new version of bft", block)
            assert running_versions(network) == {version}


@pytest.mark.slow
def test_an_own_service_is_installed_despite_mishaps_and_then_upgraded_and_corrected(network: Network) -> None:
    code = ShopCode(network.home / "code")
    network.environment["BFT_RELEASE_PATH"] = str(code.directory)
    network.type(f"bft cluster init prod --service {SERVICE} --host=10.0.0.{{1,1,1,2}} --anyway")
    offer_wheels("idna==3.10")
    (network.home / "prod/requirements.txt").write_text("idna==3.10")
    shutil.copytree(network.home / "prod", network.home / "old-copy")

    network.boot(1)
    as_root(network, 1, "systemd-run --unit squatter --socket-property ListenStream=7101 true")
    output = network.type(f"{INSTALL} --new", code=ExitCode.ENVIRONMENT)
    assert "10.0.0.1 cannot listen on 10.0.0.1:7101: address already in use" in output
    as_root(network, 1, "systemctl stop squatter.socket")
    assert "pass --new" in network.type(INSTALL, code=ExitCode.ENVIRONMENT)  # the code is that of the missing host
    for moment in ("replica-1/replica.key.arriving", "replica 0 has arrived"):
        interrupted = network.start(f"{INSTALL} --new --verbose")
        await_line(interrupted, moment)
        kill(interrupted)
    assert "could not reach 10.0.0.2" in network.type(f"{INSTALL} --new", code=ExitCode.ENVIRONMENT)
    assert [key.parent.name for key in network.home.glob("prod/**/replica.key")] == ["replica-3"]
    network.type("bft call sell item=vase --cluster prod")
    network.boot(2)
    network.type(INSTALL)
    healthy(network)

    network.type("bft cluster down prod")
    as_root(network, 2, "rm -r /var/lib/bft")
    network.type("bft cluster install old-copy")
    assert not list(network.disk(2).glob("var/lib/bft/*/first-start*"))
    healthy(network)

    def write_release(refund: str) -> None:
        code.install(version=2, refund=refund)
        with (code.directory / "shop.py").open("a") as source:
            source.write("    by_total = sold.index(lambda total: total, since=2)\n\nimport idna, msgpack\n")

    write_release(refund=f"{OS}._exit(1)")
    assert "converting 1 rows" in follow(network, "Your own service")
    wait_until(lambda: network.type("bft query rules --cluster prod").strip() == "2")

    network.type("bft call refund item=vase --cluster prod --timeout 5", code=ExitCode.UNAVAILABLE)
    network.type("bft cluster down prod")  # the crash may have lost the request, and then the cluster would recover
    write_release(refund="pass")
    network.type(f"{INSTALL} --unapproved")
    network.type("bft cluster restart prod --together --override --timeout 120")
    assert network.type("bft call sell item=vase --cluster prod").strip() == "200"

    (network.home / "prod/requirements.txt").write_text("idna==3.10  # a change")
    assert "runs under an override" in network.type(f"BFT_RELEASE_PATH= {INSTALL}")
    network.type("bft cluster down prod")
    network.type(f"{INSTALL} --previous")
    assert network.type("bft call sell item=vase --cluster prod").strip() == "300"

    (network.home / "prod/requirements.txt").write_text("")
    code.install(version=3)
    selected = (network.disk(1) / "opt/bft/current").readlink()
    output = network.type(f"{INSTALL} --unapproved", code=ExitCode.ENVIRONMENT)
    assert re.search(r"error: 10.0.0.1: could not load each needed release.*No module named 'idna'", output)
    assert (network.disk(1) / "opt/bft/current").readlink() == selected

    as_root(network, 2, "echo 'colour = 1' >> /var/lib/bft/replica-3/replica.toml")
    assert "colour" in network.type("BFT_RELEASE_PATH= bft cluster restart prod", code=ExitCode.ENVIRONMENT)
    network.type("bft cluster down prod --replica 3 --grace 0")
    assert "colour" in network.type("bft cluster up prod", code=ExitCode.CONFIGURATION)


@pytest.mark.slow
def test_neither_systemd_nor_a_client_notices_a_switch_of_releases(network: Network) -> None:
    source = network.home / "code/till.py"
    source.parent.mkdir()
    source.write_text(till.SOURCE)
    network.environment["BFT_RELEASE_PATH"] = str(source.parent)
    network.type(f"bft cluster init prod --service {till.SERVICE} --host=10.0.0.{{1,1,1,1}}")
    network.boot(1)
    network.type(f"{INSTALL} --new")
    source.write_text(f"{till.SOURCE}# Reviewed.\n")
    network.type(f"{INSTALL} --unapproved")  # before the approval, so that no restart of the primary hides the switch
    as_root(network, 1, "systemctl restart 'bft-replica@*'")
    pids = healthy(network)
    before = as_root(network, 1, "journalctl --output cat --unit 'bft-replica@*'")

    network.type(f"PYTHONPATH={ROOT} python -m tests.helpers.processes.till prod bft cluster upgrade prod")

    assert healthy(network) == pids
    after = as_root(network, 1, "journalctl --output cat --unit 'bft-replica@*'")
    assert after.count("starting a new process") == 4
    assert after.count("view change started") == before.count("view change started")
