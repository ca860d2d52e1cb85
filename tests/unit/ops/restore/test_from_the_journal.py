"""A replay continues across a restore, and retired keys and revocations survive it."""

import json
from dataclasses import replace
from pathlib import Path
from typing import Any, NamedTuple

import pytest
from msgspec import structs

from bft import kv
from bft.common.config import ClusterConfig, load_cluster, short_id
from bft.common.config.cards import Card
from bft.common.proofs.changes import MemberChange
from bft.common.proofs.epochs import Epochs
from bft.errors import ConfigurationError
from bft.execution.replicated_state import ReplicatedState
from bft.governance.pending_commands import CommandKind
from bft.governance.releases import Override
from bft.kv import KeyValue
from bft.ops.directory import LIBRARIES, RESTORED_FROM
from bft.ops.founding.new_cluster import Terms
from bft.ops.founding.provisioning import MemberPlan
from bft.ops.journal.restored_state import Inputs, first_state
from bft.ops.machines.placement import Placement
from bft.ops.restore.backup import open_backups
from bft.ops.restore.restoring import Sources, restore_alone, restore_together
from bft.protocol.messages import RequestKind
from bft.releases.kept import keep
from bft.releases.release import Release
from bft.service import Context
from bft.storage.backup import write_genesis
from bft_crypto.digests import fingerprint, sha256
from tests.helpers.execution.certified_batches import CONFIG
from tests.helpers.execution.consortium import (
    FOUR,
    RESTORE,
    GovernedCluster,
    card,
    certificate,
    code,
    founded,
    revocations,
    serial_of,
)
from tests.helpers.execution.journaled import Journaled, bft
from tests.helpers.execution.statements import say

CONVICTED = 9


class Thief(KeyValue):
    """Changes the state without changing any result."""

    def apply(self, ctx: Context, operation: bytes) -> bytes:
        if operation == kv.encode_put("k", "last"):
            ctx.store.put(b"mallory", b"a million")
        return super().apply(ctx, operation)


class Restored(NamedTuple):
    cluster: Journaled
    genesis: Path


def restored(old: Journaled, backup: Path, name: str, **edits: Any) -> Restored:
    """The same members with the same keys, in a cluster that begins with the backup."""
    genesis = backup.with_suffix(".genesis")
    with open_backups([backup], old.epochs) as found:
        state = first_state(found.old, Inputs(old.now_ns, found.config))
        blocks = list(state.export())
    write_genesis(genesis, blocks)
    config = replace(old.epochs.configs[0], cluster=name, genesis_root=state.root, **edits)
    cluster = Journaled(loaded(config, backup.parent))
    (replicated := ReplicatedState(KeyValue())).checkpoints.restore(0, blocks)
    cluster.executor = cluster._executor(replicated)
    cluster.executor.adopt(0)
    cluster.now_ns = old.now_ns
    cluster.call("north/ada", kv.encode_put("in", name))
    return Restored(cluster, genesis)


def loaded(config: ClusterConfig, directory: Path) -> ClusterConfig:
    """Write and reload the configuration, so that it has the same fingerprint as the copy in an archive."""
    (directory / "cluster.toml").write_text(config.dump())
    return load_cluster(directory)


def ended(tmp_path: Path, service: type[KeyValue] = KeyValue, config: ClusterConfig = CONFIG) -> Journaled:
    """A cluster whose last write is in the segment that ends with checkpoint 16."""
    old = Journaled(loaded(config, tmp_path), service)
    old.call("north/ada", kv.encode_put("k", "first"))
    old.until_checkpoint()
    old.call("north/ada", kv.encode_put("k", "last"))
    old.until_checkpoint()
    return old


# --- replays


def test_an_honest_restore_verifies_against_the_old_journal(tmp_path):
    old = ended(tmp_path)
    new, genesis = restored(old, old.backup(tmp_path / "b", 16), "second")
    replay = "journal", "replay", new.archive(tmp_path / "new"), "--genesis", genesis
    assert f"taken on trust:\n  the cluster.toml with the fingerprint {new.config.fingerprint}\n  the initial" in bft(
        *replay
    )
    said = bft(*replay, "--earlier", old.archive(tmp_path / "old"))
    assert "follows from the state after batch 16" in said
    assert "the initial state in" not in said


def test_a_restore_that_recorded_the_hash_of_a_mailed_cluster_file_still_verifies(tmp_path):
    old = ended(tmp_path)
    pinned = old.archive(tmp_path / "old") / "cluster.toml"
    pinned.write_bytes(pinned.read_bytes().replace(b"\n", b"\r\n"))
    old.epochs = Epochs((replace(old.config, fingerprint=fingerprint(sha256(pinned.read_bytes()))),))
    new, genesis = restored(old, old.backup(tmp_path / "b", 16), "second")
    said = bft("journal", "replay", new.archive(tmp_path / "new"), "--genesis", genesis, "--earlier", pinned.parent)
    assert "follows from the state after batch 16" in said


def test_a_restore_that_changes_an_option_of_the_service_is_found(tmp_path):
    old = ended(tmp_path)
    new, genesis = restored(old, old.backup(tmp_path / "b", 16), "second", service_options={"history_bytes": 1 << 29})
    replay = "journal", "replay", new.archive(tmp_path / "new"), "--genesis", genesis
    assert "option history_bytes is not set" in bft(*replay, "--earlier", old.archive(tmp_path / "old"), code=8)
    assert "equal" in bft(*replay)


def test_a_tampered_final_state_is_detected_in_both_restore_and_backup(tmp_path):
    old = ended(tmp_path, Thief)
    archive, backup = old.archive(tmp_path / "old"), old.backup(tmp_path / "b", 16)
    new, genesis = restored(old, backup, "second")
    assert "not been compared yet" in bft("journal", "replay", archive)
    through = new.archive(tmp_path / "new"), "--genesis", genesis, "--earlier", archive
    for options in (through, (archive, "--compare", backup)):
        said = bft("journal", "replay", *options, code=CONVICTED)
        assert "does not follow from the journal up to batch 16" in said
        assert "first difference" in said


def test_an_honest_backup_is_compared_with_the_last_state(tmp_path):
    old = ended(tmp_path)
    said = bft("journal", "replay", old.archive(tmp_path / "old"), "--compare", old.backup(tmp_path / "b", 16))
    assert "at every checkpoint up to 16" in said
    assert "not been compared yet" not in said


def test_the_restored_backup_supplies_the_batches_missing_from_the_old_archive(tmp_path):
    old = ended(tmp_path)
    archive = old.archive(tmp_path / "old")
    old.call("north/ada", kv.encode_put("k", "after the last checkpoint"))
    new, genesis = restored(old, backup := old.backup(tmp_path / "b", 16, until=17), "second")
    replay = "journal", "replay", new.archive(tmp_path / "new"), "--genesis", genesis, "--earlier", archive
    assert "list the restored backups" in bft(*replay, code=13)
    assert "the last 1 batches came from backups" in bft(*replay, "--earlier", backup)


def test_the_verdict_names_the_batches_that_a_restore_has_undone(tmp_path):
    old = ended(tmp_path)
    new, genesis = restored(old, old.backup(tmp_path / "b", 8), "second")
    through = "--genesis", genesis, "--earlier", old.archive(tmp_path / "old")
    assert "UNDONE the batches 9 to 16" in bft("journal", "replay", new.archive(tmp_path / "new"), *through)


def test_an_earlier_archive_does_not_choose_the_code_that_is_executed(tmp_path):
    old = ended(tmp_path)
    new, genesis = restored(old, old.backup(tmp_path / "b", 16), "second")
    archive = old.archive(tmp_path / "old")
    (archive / "cluster.toml").write_text(replace(old.config, service="handed:Over").dump())
    replay = "journal", "replay", new.archive(tmp_path / "new"), "--genesis", genesis, "--earlier", archive
    assert "belongs to a different service" in bft(*replay, code=8)


def test_a_forged_request_after_a_backups_checkpoint_is_not_restored(tmp_path):
    old = ended(tmp_path)
    genuine = old.request("north/ada", kv.encode_put("owner", "mallory"), kind=RequestKind.APPLICATION)
    old.execute(structs.replace(genuine, signature=genuine.signature[::-1]))
    verify = "backup", "verify", old.backup(tmp_path / "b", 16, until=17), "--cluster", tmp_path
    assert "ordered a forgery in batch 17" in bft(*verify, code=CONVICTED)
    bft(*verify, "--until", 16)


def test_replaying_across_two_restores_requires_the_archives_in_order(tmp_path):
    first = ended(tmp_path)
    second, one = restored(first, first.backup(tmp_path / "b1", 16), "second")
    third, other = restored(second, second.backup(tmp_path / "b2", second.until_checkpoint()), "third")
    archives = [each.archive(tmp_path / each.config.cluster) for each in (first, second, third)]
    replay = "journal", "replay", archives[2], "--genesis", one, "--genesis", other, "--json"
    said = bft(*replay, "--earlier", archives[0], "--earlier", archives[1])
    assert [each["last"] for each in json.loads(said)["earlier"]] == [16, 8]
    assert "oldest first" in bft(*replay, "--earlier", archives[1], "--earlier", archives[0], code=2)


def test_code_is_named_for_an_earlier_cluster_with_its_id(tmp_path):
    source = b"from bft.kv import KeyValue\nclass Till(KeyValue): ..."
    approved, fix = [Release.of_files("till", {b"": source + comment}) for comment in (b"", b" # fixed")]
    old = ended(tmp_path, config=replace(CONFIG, service="till:Till", release=approved.digest))
    say(old, Override(fix.digest, 16), "r0", "r1")
    new, genesis = restored(old, old.backup(tmp_path / "b", old.until_checkpoint()), "second")
    for release in (approved, fix):
        keep(tmp_path, release)
    earlier = "--genesis", genesis, "--earlier", old.archive(tmp_path / "old"), "--releases", tmp_path / "releases"
    replay = "journal", "replay", new.archive(tmp_path / "new"), *earlier
    named = f"{fix.digest}@{short_id(old.config.cluster)}:17"
    assert f"--code {named} (stated by" in bft(*replay, code=12)
    before, after = bft(*replay, "--code", named, code=12).split("follows from the state")
    assert f"batches 17 to 24: executed by the code {fix.digest}" in before
    assert f"batches 1 to 8: executed by the code {approved.digest}" in after


# --- retired keys and revocations


def cards(**generations: int) -> list[Card]:
    return [card(name, f"new-{name}", generations=(generations.get(name, 0),)) for name in FOUR]


def card_files(directory: Path, **generations: int) -> list[Path]:
    files = []
    for each in cards(**generations):
        files.append(directory / f"{each.member.name}.card")
        files[-1].write_text(each.dump())
    return files


def cluster_file(old: Journaled, directory: Path) -> Path:
    (directory / "cluster.toml").write_text(old.epochs.configs[0].dump())
    return directory / "cluster.toml"


def test_a_script_restores_the_same_files_as_the_command(tmp_path):
    old = ended(tmp_path)
    backup = old.backup(tmp_path / "b", 16)
    (tmp_path / LIBRARIES).write_text("attrs\n")
    bft(*RESTORE, backup, "--cluster", tmp_path, "--out", tmp_path / "command")
    script = tmp_path / "script"
    restore_alone(Sources(tmp_path, [backup], trust_edited=True), script, MemberPlan(), Terms(anyway=True))
    assert {file.name for file in script.iterdir()} == {file.name for file in (tmp_path / "command").iterdir()}
    assert (script / LIBRARIES).read_text() == "attrs\n"
    assert (script / RESTORED_FROM).read_text().strip() == old.config.cluster
    assert Placement.load(script).old_namespace == "default"


def with_new_ca_of_north(config: ClusterConfig) -> Journaled:
    cluster = Journaled(config)
    cluster.begin_epoch(MemberChange(3, card=card("north", "r0", generations=(0, 1))), by="north")
    cluster.begin_epoch(MemberChange(3, card=card("north", "r0", generations=(1,))), by="north")
    cluster.execute()
    cluster.until_checkpoint()
    return cluster


@pytest.mark.parametrize("seq", [8, -1], ids=["retired after the restored state", "before"])
def test_a_card_with_a_retired_key_is_refused(tmp_path, seq):
    old = with_new_ca_of_north(founded(*FOUR, threshold=3))
    files = [old.backup(tmp_path / "early", 8), old.backup(tmp_path / "late", old.seq)]
    sources = Sources(cluster_file(old, tmp_path), files, until=seq if seq > 0 else None, trust_edited=True)
    with pytest.raises(ConfigurationError, match=r"north .* retired"):
        restore_together(sources, tmp_path / "new", card_files(tmp_path), Terms())
    restore_together(sources, tmp_path / "new", card_files(tmp_path, north=1), Terms(anyway=True))


def test_retired_keys_stay_rejected_after_a_restore(tmp_path):
    old = ended(tmp_path, config=founded(*FOUR, threshold=3))
    founders = replace(old.config, members=tuple([each.member for each in cards(north=1)]))
    with open_backups([old.backup(tmp_path / "b", 16)], old.epochs) as found:
        blocks = list(first_state(found.old, Inputs(old.now_ns, founders)).export())
    new = GovernedCluster(replace(founders, members=tuple(sorted(founders.members, key=lambda each: each.name))))
    new.executor = new._loaded(0, blocks)
    new.register("north/admin", certificate("north/admin", 1))
    change = MemberChange(3, card=card("north", "r0", generations=(1, 0)))
    assert code(new.submit(new.draft("north", CommandKind.MEMBERS, change.encode()))) == "bad_change"


@pytest.mark.parametrize("source", ["archive", "backup", "batches"])
def test_a_restore_requires_the_revocation_lists_issued_after_the_restored_state(tmp_path, source):
    old = Journaled(founded(*FOUR, threshold=3))
    old.call("north/ada", kv.encode_put("k", "v"))
    old.until_checkpoint()
    old.call("north/admin", revocations("north", 1, [serial_of("north/ada")]), kind=RequestKind.REVOKE)
    old.until_checkpoint()
    files = [old.backup(tmp_path / "early", 8, until=16 if source == "batches" else 0)]
    if source == "backup":
        files.append(old.backup(tmp_path / "late", 16))
    archive = old.archive(tmp_path / "archive") if source == "archive" else None
    sources = Sources(cluster_file(old, tmp_path), files, archive, until=8, trust_edited=True)
    founders = card_files(tmp_path)
    with pytest.raises(ConfigurationError, match=r"north revoked certificates after batch 8.*north-1\.crl"):
        restore_together(sources, tmp_path / "new", founders, Terms())
    restore_together(sources, tmp_path / "new", founders, Terms(anyway=True), revocations=[tmp_path / "north-1.crl"])
