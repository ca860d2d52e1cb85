"""The shipped units on a host with real systemd, through outages of everything that they depend on.

The host runs replica 0, both gateways, an archive, two copies, the backups and the login provider.  The other replicas
and PostgreSQL run on the administrator's machine.  All tests share this scene, and leave it working.
"""

import json
import re
import shutil
from base64 import urlsafe_b64decode
from collections.abc import Iterator
from contextlib import contextmanager
from functools import partial
from pathlib import Path
from tempfile import TemporaryDirectory
from uuid import uuid4

import pytest

from bft.common.proofs.cosignatures import NoteKey
from bft.errors import ExitCode
from tests.helpers.processes.cluster import ProcessCluster, stop, wait_until
from tests.helpers.programs import skip_unless_required
from tests.outside.hosts.machines import PYTHON, Network, network_in, offer_wheels

pytestmark = [pytest.mark.e2e, pytest.mark.slow, pytest.mark.timeout(900)]

REPLICA = "bft-replica@0"
ARCHIVE = "bft-archive@prod"
SQLITE_COPY = "bft-copy@local"
POSTGRES_COPY = "bft-copy@reports"
BACKUP = "bft-backup@prod"
FOLLOWERS = (ARCHIVE, SQLITE_COPY, POSTGRES_COPY)
SERVICES = ("bft-etcd", "bft-http", *FOLLOWERS)
PORTS = {"bft-etcd": 2379, "bft-http": 8080}
ISSUER = "http://127.0.0.1:9000"
DATABASE = "postgresql://admin@10.0.0.254/postgres"
METRICS = "/var/lib/prometheus/node-exporter"
BACKUPS = "/var/lib/bft-backup/prod"
KEY = {"kty": "OKP", "crv": "Ed25519", "kid": "1", "x": "11qYAYKxCrfVS_7TyWQHOg7hcvPapiMlrwIaaPcHURo"}  # RFC 8037 §A.2
STARTS_MAX = 2  # the host's default start limit, for a whole day, so that a slow machine reaches it too


class Host:
    """The host, and what it depends on."""

    def __init__(self, network: Network, postgres: Path, database: Path) -> None:
        self.network = network
        self._postgres = postgres
        self._database = database
        self._as_owner = f"cd {database} && runuser -u nobody -- {postgres}"

    def run(self, script: str, *, code: int = 0) -> str:
        return self.network.type(f"ssh 10.0.0.1 sudo sh -e << 'END'\n{script}\nEND", code=code).strip()

    def show(self, unit: str, name: str) -> str:
        return self.run(f"systemctl show --value --property={name} {unit}")

    def await_state(self, unit: str, state: str) -> None:
        wait_until(lambda: self.show(unit, "ActiveState") == state)

    def log(self, unit: str) -> str:
        """Return what the latest process of the unit has printed."""
        return self.run(f"journalctl --output=cat _SYSTEMD_INVOCATION_ID={self.show(unit, 'InvocationID')}")

    def write(self, path: str, text: str) -> None:
        self.run(f"mkdir -p {Path(path).parent} && cat > {path} << 'TEXT'\n{text}\nTEXT")

    def edit(self, unit: str, settings: str, name: str = "override") -> None:
        self.write(f"/etc/systemd/system/{unit}.service.d/{name}.conf", f"[Service]\n{settings}")
        self.run("systemctl daemon-reload")

    @contextmanager
    def edited(self, unit: str, settings: str) -> Iterator[None]:
        self.edit(unit, settings, "test")
        try:
            yield
        finally:
            self.edit(unit, "", "test")

    # --- what the units depend on

    def create_database(self) -> None:
        self.network.type(f"{self._as_owner}/initdb -D data --no-sync --username=admin -E UTF8 --no-locale > /dev/null")
        (self._database / "data/pg_hba.conf").write_text("hostssl all all all trust\n")
        (self._database / "data/postgresql.auto.conf").write_text("ssl = on\n")
        certify = "openssl req -x509 -newkey rsa:2048 -nodes -subj /CN=db -keyout server.key -out server.crt"
        self.network.type(f"cd {self._database}/data && runuser -u nobody -- {certify} 2> /dev/null")

    def start(self, dependency: str) -> None:
        if dependency == "cluster":
            self.network.type("bft cluster up prod --timeout 200")
        elif dependency == "database":
            self.network.type(f"{self._as_owner}/pg_ctl -D data -l log -o '-h 10.0.0.254 -k \"\"' start")
        else:
            self.run("systemd-run --unit=provider python3 -m http.server -d /srv/provider 9000")

    def stop(self, dependency: str) -> None:
        if dependency == "cluster":
            self.network.type("bft cluster down prod --grace 0")
        elif dependency == "database":
            self.network.type(f"{self._as_owner}/pg_ctl -D data --mode=immediate stop || true")
        else:
            self.run("systemctl stop provider || true")

    @contextmanager
    def without(self, *dependencies: str) -> Iterator[None]:
        for each in dependencies:
            self.stop(each)
        try:
            yield
        finally:
            for each in dependencies:
                self.start(each)

    # --- whether they work

    def is_ready(self, gateway: str) -> bool:
        url = f"http://127.0.0.1:{PORTS[gateway]}/readyz"
        ask = f"import urllib.request as r; print(r.urlopen('{url}', timeout=5).status)"
        return self.run(f'python3 -c "{ask}" 2> /dev/null || true') == "200"

    def has(self, follower: str, key: str) -> bool:
        if follower == POSTGRES_COPY:
            query = "SELECT encode(key, 'escape') FROM bft.keys"
            return key in self.network.type(f'{self._postgres}/psql {DATABASE} -Atc "{query}" || true')
        files = "/var/lib/bft-archive/prod/archive" if follower == ARCHIVE else "/var/lib/bft-copy/local/copy.db*"
        return bool(self.run(f"grep -rl {key} {files} 2> /dev/null || true"))

    def await_work(self, *units: str) -> None:
        """Wait until the gateways are ready, and the archive and the copies contain a new write."""
        key = uuid4().hex
        self.network.type(f"bft kv put {key} value --cluster prod --timeout 200")
        for unit in units:
            if unit in PORTS:
                wait_until(partial(self.is_ready, unit))
            else:
                wait_until(partial(self.has, unit, key))

    def backups(self) -> list[str]:
        return re.findall(r"\S+\.bft", self.run(f"ls {BACKUPS}"))


def install(host: Host) -> None:
    """Install bft with the extras, replica 0 and the units, as docs/operating/deploy.md says."""
    network = host.network
    files = network.disk(1) / "srv/files"
    network.type(f"bft cluster files --out {files}/deploy")
    offer_wheels((files / "deploy/requirements-image.lock").read_text())
    hosts = "--host 10.0.0.1" + " --host 10.0.0.254" * 3 + " --anyway"
    network.type(f"bft cluster init prod {hosts} --protocol checkpoint_interval=8 --protocol request_timeout_ms=8000")
    network.type(f"cp -a --parents prod/cluster.toml prod/clients {files} && mv prod/replica-0 {files}")
    network.boot(1)
    host.write(
        "/etc/systemd/system.conf.d/test.conf",
        f"[Manager]\nDefaultStartLimitBurst={STARTS_MAX}\nDefaultStartLimitIntervalSec=1d",
    )
    host.run(f"""
        cd /srv/files
        python{PYTHON} -m venv /opt/bft/current
        /opt/bft/current/bin/pip install --quiet --no-deps --require-hashes --requirement deploy/requirements-image.lock
        /opt/bft/current/bin/pip install --quiet --no-deps deploy/*.whl
        for user in bft bft-etcd bft-http bft-archive bft-copy bft-backup; do useradd --system $user; done
        mkdir /var/lib/bft && mv replica-0 /var/lib/bft && chown -R bft: /var/lib/bft/replica-0
        for each in etcd http archive/prod copy/local copy/reports backup/prod; do
            mkdir -p /var/lib/bft-$each && cp -r prod/* /var/lib/bft-$each
        done
        install -d -m 1777 {METRICS}
        cp -r deploy/bft-replica@.service deploy/systemd/* /etc/systemd/system
        systemctl daemon-reexec""")


def configure(host: Host) -> None:
    discovery = {"issuer": ISSUER, "jwks_uri": f"{ISSUER}/keys"}
    host.write("/srv/provider/.well-known/openid-configuration", json.dumps(discovery))
    host.write("/srv/provider/keys", json.dumps({"keys": [KEY]}))
    host.edit("bft-http", f'Environment="OPTIONS=--oidc-issuer {ISSUER} --oidc-audience shop"')
    host.edit(ARCHIVE, f'Environment="OPTIONS=--metrics {METRICS}/%N.prom"')
    host.edit(SQLITE_COPY, f'Environment="OPTIONS=--wait 1 --timeout 5 --metrics {METRICS}/%N.prom"')
    host.edit(POSTGRES_COPY, f'Environment="OPTIONS=--wait 1 --timeout 5 --to {DATABASE}"')
    host.edit(BACKUP, "Environment=KEEP=2")


@pytest.fixture(scope="module")
def host(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Host]:
    initdb = max(Path("/usr/lib/postgresql").glob("*/bin/initdb"), default=None)
    if initdb is None:
        skip_unless_required("PostgreSQL is not installed")
    with network_in(tmp_path_factory.mktemp("units")) as network, TemporaryDirectory() as database_directory:
        shutil.chown(database_directory, "nobody")
        host = Host(network, initdb.parent, Path(database_directory))
        install(host)
        configure(host)
        host.create_database()
        host.run(f"systemctl enable --now --no-block {REPLICA}")
        try:
            for dependency in ("cluster", "database", "provider"):
                host.start(dependency)
            host.run(f"systemctl enable --now bft-etcd.socket bft-http.socket {' '.join(FOLLOWERS)}")
            host.await_work(*SERVICES)
            yield host
        finally:
            stop(ProcessCluster(network.home / "prod"))
            host.stop("database")


# --- the machine


def test_systemd_understands_every_line_of_the_units(host: Host) -> None:
    services = " ".join(f"{unit}.service" for unit in (REPLICA, *SERVICES))
    assert host.run(f"systemd-analyze verify --man=no {services} {BACKUP}.timer") == ""


def test_a_host_boots_while_everything_else_is_down_and_recovers_by_itself(host: Host) -> None:
    with host.without("cluster", "database", "provider"):
        host.run("sync")
        host.network.power_off(1)
        host.network.boot(1)
        host.await_state("multi-user.target", "active")
        assert host.show(REPLICA, "ActiveState") == "activating"
    host.await_state(REPLICA, "active")
    host.await_work(*SERVICES)


def test_a_restart_of_the_replica_returns_only_when_it_is_ready(host: Host) -> None:
    with host.without("cluster"):
        restart = host.network.start(f"ssh 10.0.0.1 sudo systemctl restart {REPLICA}")
        wait_until(lambda: host.show(REPLICA, "ActiveState") == "activating")
        wait_until(lambda: "not ready" in host.show(REPLICA, "StatusText"))
        assert restart.poll() is None
    assert restart.wait() == 0


def test_a_shutdown_stops_the_replica_before_the_basic_system(host: Host) -> None:
    console = host.network.disk(1).parent / "console.log"
    earlier = console.stat().st_size
    host.run("systemd-run --on-active=1 --timer-property=AccuracySec=1 systemctl poweroff")
    wait_until(lambda: b"Powering off" in console.read_bytes()[earlier:])
    host.network.power_off(1)
    host.network.boot(1)
    host.start("provider")
    log = host.run(f"journalctl --boot=-1 --output=cat --unit={REPLICA} --unit=basic.target")
    assert re.search(r"Stopped bft-replica@0.*Stopped target basic", log, re.DOTALL)


# --- outages


@pytest.mark.parametrize(("unit", "dependency"), [("bft-http", "provider"), (POSTGRES_COPY, "database")])
def test_a_unit_that_cannot_start_keeps_trying(host: Host, unit: str, dependency: str) -> None:
    with host.without(dependency):
        host.run(f"systemctl restart {unit}")
        wait_until(lambda: int(host.show(unit, "NRestarts")) > STARTS_MAX)
    host.await_work(unit)


def test_the_units_survive_a_start_without_the_cluster(host: Host) -> None:
    with host.without("cluster"):
        host.run(f"systemctl restart {' '.join(SERVICES)}")
        wait_until(lambda: "trying again" in host.log(ARCHIVE) and "trying again" in host.log(SQLITE_COPY))
        wait_until(lambda: all(host.show(gateway, "NRestarts") != "0" for gateway in PORTS))
    host.await_work(*SERVICES)


def test_running_units_survive_an_outage_of_the_cluster(host: Host) -> None:
    host.run(f"systemctl restart {' '.join(FOLLOWERS)}")  # to begin new logs
    host.await_work(*SERVICES)
    with host.without("cluster"):
        wait_until(lambda: all("trying again" in host.log(unit) for unit in FOLLOWERS))
        wait_until(lambda: not any(map(host.is_ready, PORTS)))
    host.await_work(*SERVICES)


def test_a_running_copy_survives_an_outage_of_its_database(host: Host) -> None:
    host.await_work(POSTGRES_COPY)
    with host.without("database"):
        wait_until(lambda: "could not connect to PostgreSQL" in host.log(POSTGRES_COPY))
    host.await_work(POSTGRES_COPY)


def test_a_running_gateway_survives_an_outage_of_the_provider(host: Host) -> None:
    host.await_work("bft-http")
    with host.without("provider"):
        host.await_work("bft-http")


def test_an_archive_keeps_growing_while_its_witness_is_down(host: Host) -> None:
    key = NoteKey("witness.example", urlsafe_b64decode(f"{KEY['x']}="), is_witness=True)
    with host.edited(ARCHIVE, f'Environment="OPTIONS=--witness {key} http://127.0.0.1:9001"'):
        host.run(f"systemctl restart {ARCHIVE}")
        wait_until(lambda: "witness.example" in host.log(ARCHIVE))
        host.await_work(ARCHIVE)
    host.run(f"systemctl restart {ARCHIVE}")


def test_a_client_that_connects_while_the_gateway_cannot_start_is_served_later(host: Host) -> None:
    ask = "import urllib.request as r; print(r.urlopen('http://127.0.0.1:8080/livez').status)"
    with host.without("provider"):
        host.run("systemctl stop bft-http.service")
        client = host.network.start(f"ssh 10.0.0.1 python3 << 'END'\n{ask}\nEND")
        host.await_state("bft-http", "activating")
    assert client.communicate()[0] == "200\n"


@pytest.mark.parametrize("unit", [ARCHIVE, SQLITE_COPY])
def test_an_archive_or_a_copy_with_a_wrong_option_stays_failed(host: Host, unit: str) -> None:
    with host.edited(unit, "Environment=OPTIONS=--wrong"):
        host.run(f"systemctl restart {unit}")
        host.await_state(unit, "failed")
        assert host.show(unit, "ExecMainStatus") == str(ExitCode.USAGE.value)
    host.run(f"systemctl start {unit}")


# --- the sandbox


@pytest.mark.parametrize("unit", SERVICES)
def test_a_unit_has_its_own_user_and_cannot_write_elsewhere(host: Host, unit: str) -> None:
    host.await_work(unit)
    pid = host.show(unit, "MainPID")
    assert host.run(f"stat --format=%U /proc/{pid}") == unit.partition("@")[0]
    assert "Read-only" in host.run(f"nsenter --mount --target {pid} touch /var/lib/elsewhere", code=1)


@pytest.mark.parametrize("unit", [ARCHIVE, SQLITE_COPY])
def test_another_user_can_read_the_metrics(host: Host, unit: str) -> None:
    wait_until(lambda: "bft_" in host.run(f"runuser -u nobody cat {METRICS}/{unit}.prom || true"))


def test_a_gateway_serves_only_root_and_its_group(host: Host) -> None:
    host.await_work("bft-etcd")
    host.run("useradd --system --groups bft-etcd program")
    ask = "import urllib.request as r; print(r.urlopen('http://127.0.0.1:2379/v3/maintenance/status', b'{}').status)"
    for user, answer in (("root", "200"), ("program", "200"), ("nobody", "Forbidden")):
        assert host.run(f'runuser -u {user} -- python3 -c "{ask}" 2>&1 || true').endswith(answer)


def test_another_user_cannot_read_the_copy(host: Host) -> None:
    assert "denied" in host.run("runuser -u nobody cat /var/lib/bft-copy/local/copy.db", code=1)


# --- backups

OLD_BACKUPS = ["2001-01-01T000000Z.bft", "2002-01-01T000000Z.bft", "2003-01-01T000000Z.bft", "by-hand.bft"]


@pytest.fixture
def old_backups(host: Host) -> None:
    host.run(f"cd {BACKUPS} && rm -f *.bft && touch {' '.join(OLD_BACKUPS)}")


@pytest.mark.usefixtures("old_backups")
def test_the_timer_catches_up_on_a_missed_backup_which_replaces_the_oldest_ones(host: Host) -> None:
    host.write(f"/etc/systemd/system/{BACKUP}.timer.d/test.conf", "[Timer]\nRandomizedDelaySec=0")
    host.run(f"touch --date='2 days ago' /var/lib/systemd/timers/stamp-{BACKUP}.timer")
    host.run(f"systemctl enable --now {BACKUP}.timer")
    wait_until(lambda: OLD_BACKUPS[0] not in host.backups())
    host.run(f"systemctl disable --now {BACKUP}.timer")
    host.await_state(BACKUP, "inactive")
    kept, new, by_hand = host.backups()
    assert [kept, by_hand] == OLD_BACKUPS[2:]
    assert "valid" in host.run(f"cd {BACKUPS} && /opt/bft/current/bin/bft backup verify {new} --cluster .")


@pytest.mark.usefixtures("old_backups")
def test_a_backup_without_the_cluster_fails_visibly_and_removes_nothing(host: Host) -> None:
    with host.without("cluster"):
        host.run(f"systemctl start {BACKUP}", code=1)
    assert BACKUP in host.run("systemctl --failed")
    assert host.backups() == OLD_BACKUPS


@pytest.mark.usefixtures("old_backups")
def test_a_damaged_backup_is_not_kept_and_does_not_block_the_next_one(host: Host) -> None:
    host.write("/srv/damaging", '#!/bin/sh\n/srv/bft "$@" && truncate --size=-1 unverified')
    host.run("chmod +x /srv/damaging && cp /opt/bft/current/bin/bft /srv")
    with host.edited(BACKUP, "BindReadOnlyPaths=/srv/damaging:/opt/bft/current/bin/bft"):
        host.run(f"systemctl start {BACKUP}", code=1)
        assert host.show(BACKUP, "ExecMainStatus") == str(ExitCode.VERIFICATION.value)
    assert host.backups() == OLD_BACKUPS
    host.run(f"systemctl start {BACKUP}")


@pytest.mark.usefixtures("old_backups")
def test_keeping_zero_backups_is_an_error_that_removes_nothing(host: Host) -> None:
    with host.edited(BACKUP, "Environment=KEEP=0"):
        host.run(f"systemctl start {BACKUP}", code=1)
    assert set(host.backups()) > set(OLD_BACKUPS)


def test_a_member_backs_up_its_own_replica_without_a_quorum(host: Host) -> None:
    host.edit("bft-backup@own", "User=bft\nEnvironment=SOURCE=/var/lib/bft/replica-0 OPTIONS=--no-fresh")
    with host.without("cluster"):
        host.run("systemctl start bft-backup@own")
    assert host.run("ls /var/lib/bft-backup/own").endswith("Z.bft")
