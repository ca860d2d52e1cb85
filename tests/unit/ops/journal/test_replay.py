"""A replay exposes replicas that all lied together, and a restore continues with an archive's batches."""

import json
from datetime import UTC, datetime
from pathlib import Path

import pytest
from msgspec.structs import replace

from bft import kv
from bft.common.proofs.changes import MemberChange
from bft.execution.replicated_state import ReplicatedState
from bft.governance.pending_commands import CommandKind
from bft.governance.versions import UpgradeCommand, Versions
from bft.journal.entries import JournalEntry
from bft.journal.records import JournalEvent, decode_record
from bft.ops.journal.replay import MissingBatches
from bft.ops.restore.backup import open_backups
from bft.protocol import messages as m
from bft.protocol.messagepack import pack
from bft.protocol.rules.versions import NEWEST
from bft_crypto.digests import sha256
from bft_crypto.merkle import Edge
from tests.helpers.execution.certified_batches import CONFIG, signer
from tests.helpers.execution.checkpoints import blocks_at
from tests.helpers.execution.consortium import RESTORE
from tests.helpers.execution.journaled import Journaled, Patch, bft, paying, putting, typed
from tests.helpers.execution.retired_keys import certified
from tests.helpers.releases import code_digest

CONVICTED = 9


# --- proving fraud


def test_an_honest_history_replays_across_epochs(patched: Patch, tmp_path):
    cluster = paying(patched())
    cluster.begin_epoch()
    cluster.call("north/ada", typed("pay", to="south", amount=1, reference="s"))
    found = json.loads(bft("journal", "replay", cluster.archive(tmp_path / "a"), "--json"))
    assert (found["equal"], found["first"], found["last"]) == (True, 1, cluster.seq)
    assert found["compared"] == cluster.seq - 8


def test_a_theft_visible_in_a_result_is_reported_with_its_request(patched: Patch, tmp_path):
    thief = patched("        payment = Payment(", "        amount += 1\n        payment = Payment(")
    said = bft("journal", "replay", paying(patched(), thief).archive(tmp_path / "a"), code=CONVICTED)
    assert "the replay differs from the journal in batch 10, of " in said
    call = "north/ada  pay(to='south', amount=30, reference='r') -> " + '{"payer":"north","payee":"south","amount":'
    assert f"recorded    {call}31" in said
    assert f"recomputed  {call}30" in said


def test_a_theft_visible_only_in_an_event_is_reported_with_that_event(patched: Patch, tmp_path):
    thief = patched("ctx, to, amount, f", "ctx, to, amount - 1, f")
    said = bft("journal", "replay", paying(patched(), thief).archive(tmp_path / "a"), code=CONVICTED)
    recorded, recomputed = said.split("recomputed")
    assert """'entries/south/' {"amount":29,""" in recorded
    assert """'entries/south/' {"amount":30,""" in recomputed


def test_a_theft_visible_only_in_the_state_is_located_between_two_checkpoints(patched: Patch, tmp_path):
    thief = patched("put(ctx, member, balance)", "put(ctx, member, balance - (member == 'south'))")
    said = bft("journal", "replay", paying(patched(), thief).archive(tmp_path / "a"), code=CONVICTED)
    assert "in the state, which diverged in the batches 9 to 16" in said
    assert "all results and events are equal" in said


def test_a_request_that_its_client_did_not_sign_is_found(tmp_path):
    cluster = putting(2)
    genuine = cluster.request("north/ada", kv.encode_put("k", "mine"), kind=m.RequestKind.APPLICATION)
    cluster.execute(replace(genuine, signature=genuine.signature[::-1]))
    said = bft("journal", "replay", cluster.archive(tmp_path / "a"), code=CONVICTED)
    assert "the replicas executed a forgery in batch 4" in said
    assert "north/ada  put(key='k', value='mine')" in said


def test_a_request_that_was_signed_for_an_ended_epoch_is_a_forgery(tmp_path):
    cluster = putting(2)
    withheld = cluster.request("north/ada", kv.encode_put("k", "late"), kind=m.RequestKind.APPLICATION)
    cluster.begin_epoch()
    cluster.execute(withheld)
    assert "for epoch 1" in bft("journal", "replay", cluster.archive(tmp_path), code=CONVICTED)


@pytest.mark.parametrize(("by", "code"), [(3, 0), (2, CONVICTED)])
def test_evidence_counts_only_with_the_signatures_of_the_accused(by: int, code: int, tmp_path):
    cluster = putting(2)
    first, second = [signer(by).sign(m.Commit(0, 1, bytes([digest]) * 32, 3)) for digest in (1, 2)]
    cluster.execute(evidence=(m.Evidence(first, second),))
    said = bft("journal", "replay", cluster.archive(tmp_path / "a"), code=code)
    assert ("the evidence against replica 3 is invalid" in said) == bool(code)


def test_replicas_that_execute_past_the_end_of_their_epoch_are_proven_faulty(tmp_path):
    cluster = putting(2)
    cluster.agree(CommandKind.MEMBERS, MemberChange(2).encode())
    end = cluster.until_checkpoint()
    cluster.execute()
    said = bft("journal", "replay", cluster.archive(tmp_path / "a"), code=CONVICTED)
    assert f"signed batch {end + 1}" in said
    assert "although their epoch had ended" in said


EVENT = JournalEvent(bytes(16), 1, 0, 0, b"topic", b"data")


@pytest.mark.parametrize(
    "change",
    [
        lambda record: record._replace(time_ns=-1),
        lambda record: record._replace(reading_ns=-1),
        lambda record: record._replace(reading_ns=(1 << 64) - 1),
        lambda record: record._replace(evidence=((1, record.requests[0]) * 2,)),
        lambda record: record._replace(events=(EVENT._replace(offset=-1),)),
        lambda record: record._replace(events=(EVENT._replace(request=1 << 31),)),
        lambda record: record._replace(events=(EVENT._replace(operation=-1),)),
        lambda record: record._replace(events=(EVENT._replace(topic=bytes(1 << 16)),)),
    ],
)
def test_a_signed_record_with_impossible_values_causes_a_readable_error(change, tmp_path):
    cluster = putting(7)
    edge, leaf, record = cluster.written[7]
    record = pack(change(decode_record(record)))
    entry = JournalEntry.decode(leaf)._replace(record=sha256(record), record_bytes=len(record))
    cluster.written[7] = edge, entry.encode(), record
    for command in ("verify", "show", "replay"):
        assert "record of batch 8 is malformed" in bft("journal", command, cluster.archive(tmp_path), code=8)


# --- different code


def test_new_code_is_replayed_under_the_version_active_at_the_time(patched: Patch, tmp_path):
    archive = paying(patched()).archive(tmp_path / "a")
    old = "    def _book(self, ctx: Context, member: str, amount: int, reason: str) -> None:\n"
    careful, careless = [
        patched(old, f"    version = 2\n\n{old}        reason += '!' * ({when})\n")
        for when in ("ctx.version >= 2", "1")
    ]
    assert "not tested" in bft("journal", "replay", archive, "--service", careful)
    assert "issued!" in bft("journal", "replay", archive, "--service", careless, code=CONVICTED)


def test_an_exception_in_new_code_is_reported_with_its_line(patched: Patch, tmp_path):
    archive, broken = paying(patched()).archive(tmp_path / "a"), patched('"issued"', "str(1 // 0)")
    said = bft("journal", "replay", archive, "--service", broken, code=CONVICTED)
    assert "the service raised ZeroDivisionError(" in said
    assert f"{broken.partition(':')[0]}.py" in said


def test_outdated_or_missing_code_is_not_blamed_on_the_replicas(patched: Patch, tmp_path):
    old, new = patched(), patched("    balances =", "    version = 2\n    balances =")
    cluster = paying(new, release="")
    cluster.agree(CommandKind.UPGRADE, UpgradeCommand(Versions(NEWEST, 2), code_digest(new)).encode())
    upgraded, archive = cluster.seq, cluster.archive(tmp_path / "a")
    assert "equal: " in bft("journal", "replay", archive, "--code", f"{code_digest(new)}@1")
    said = bft("journal", "replay", archive, "--service", old, code=10)
    assert f"the batches after {upgraded} require version {NEWEST}.2, but this machine only supports {NEWEST}.1" in said
    assert "install it in this Python environment" in bft("journal", "replay", archive, "--service", "absent:L", code=3)


def test_a_mismatch_suggests_different_code_as_the_first_possible_cause(patched: Patch, tmp_path):
    honest, other = patched(), patched('"issued"', '"issued" if amount == 100 else "minted"')
    cluster = paying(honest)
    cluster.call("east/ada", typed("issue", to="north", amount=1))
    said = bft("journal", "replay", cluster.archive(tmp_path / "a"), "--service", other, code=CONVICTED)
    assert f"the approved release was {code_digest(honest)}\npossible causes:\n- the replicas ran other code" in said


def test_the_operator_names_the_code_of_a_state_without_a_release(patched: Patch, tmp_path):
    service = patched()
    cluster = paying(service, release="")
    cluster.agree(CommandKind.UPGRADE, UpgradeCommand(Versions(NEWEST, 1), code_digest(service)).encode())
    replay = "journal", "replay", cluster.archive(tmp_path / "a")
    assert "--code DIGEST@1 (no release is in force" in bft(*replay, code=12)
    assert "the release in force was none" in bft(*replay, "--code", f"{code_digest(service)}@1")


# --- where a replay begins and ends


def test_a_gap_is_refused_and_both_remedies_work(tmp_path):
    cluster = putting()
    archive = cluster.archive(tmp_path / "a", without=[9])
    said = bft("journal", "replay", archive, code=13)
    assert "is missing batches 9 to 16" in said
    assert "--until 8, or --backup with a checkpoint at batch 16 or later" in said
    assert "the batches 1 to 8," in bft("journal", "replay", archive, "--until", 8)
    assert "the batches 17 to 24," in bft("journal", "replay", archive, "--backup", cluster.backup(tmp_path / "b", 16))


def test_a_backup_of_another_history_is_refused(tmp_path):
    other = Journaled()
    other.until_checkpoint()
    archive, file = putting().archive(tmp_path / "a"), other.backup(tmp_path / "b", 8)
    assert "different journals up to batch 8" in bft("journal", "replay", archive, "--backup", file, code=8)
    assert "different journals up to batch 8" in verified(file, "--archive", archive, code=8)


@pytest.mark.parametrize("without", [[], [1]], ids=["whole", "after a gap"])
def test_a_backup_with_a_wrong_state_is_rejected_without_blaming_replicas(without, tmp_path):
    cluster = putting(7)
    forged = ReplicatedState(kv.KeyValue())
    forged.checkpoints.restore(8, cluster.checkpoints[8][1])
    forged.apply(kv.encode_put("k", "forged"), client=b"", client_name="north/ada", seq=8, time_ns=1)
    cluster.checkpoints[8] = certified(CONFIG, forged.checkpoints.take(8), 3, 8), blocks_at(forged, 8)
    cluster.execute()
    archive, file = cluster.archive(tmp_path / "a", without=without), cluster.backup(tmp_path / "b", 8)
    assert "different states after batch 8" in bft("journal", "replay", archive, "--backup", file, code=8)
    assert "different states after batch 8" in verified(file, "--archive", archive, "--until", 8, code=8)


def test_the_batches_after_a_gap_have_to_continue_the_backups_journal(tmp_path):
    cluster = putting(14)
    edge = Edge(8, (bytes(32),))
    for place, (_, leaf, record) in enumerate(cluster.written[8:], 8):
        cluster.written[place], edge = (edge, leaf, record), edge.extended(leaf)
    archive, file = cluster.archive(tmp_path / "a", without=[1]), cluster.backup(tmp_path / "b", 8)
    assert "different journals up to batch 8" in bft("journal", "replay", archive, "--backup", file, code=8)


# --- restoring


def verified(*arguments: object, code: int = 0) -> str:
    archive = Path(str(arguments[arguments.index("--archive") + 1]))
    return bft("backup", "verify", *arguments, "--cluster", archive / "cluster.toml", code=code)


def test_different_backups_and_archive_lengths_restore_the_same_state(tmp_path):
    cluster = putting(14)
    moment = datetime.fromtimestamp(cluster.batches[12].proven.batch.time_ns // 10**9, UTC)  # batch 13's time
    short = cluster.archive(tmp_path / "short")
    cluster.execute()
    sources = [([cluster.backup(tmp_path / "b", 8)], short), ([], cluster.archive(tmp_path / "long"))]
    found = set()
    for backups, archive in sources:
        with open_backups(backups, cluster.epochs, until=moment, archive=archive) as state:
            found.add((state.seq, state.snapshot.root))
    assert [seq for seq, _ in found] == [12]


def test_a_restore_does_not_guess_beyond_the_archives_end_or_a_gap(tmp_path):
    cluster = putting()
    archive, file = cluster.archive(tmp_path / "a", without=[9]), cluster.backup(tmp_path / "b", 8)
    assert "the archive ends before the time" in verified(file, "--archive", archive, "--until", "2500-01-01", code=13)
    assert "contains batch 9" in verified(file, "--archive", archive, code=13)
    assert "after batch 8," in verified(file, "--archive", archive, "--until", 8)


def test_restoring_from_an_archive_without_the_first_batches_requires_a_backup(tmp_path):
    cluster = putting()
    archive = cluster.archive(tmp_path / "a", without=[1])
    with pytest.raises(MissingBatches, match=r"or add a backup$"), open_backups([], cluster.epochs, archive=archive):
        pass


def test_later_batches_in_a_backup_extend_the_archive(tmp_path):
    cluster = putting(14)
    archive = cluster.archive(tmp_path / "a")
    cluster.execute()
    said = verified(cluster.backup(tmp_path / "b", 8, until=17), "--archive", archive)
    assert "after batch 17," in said
    assert "8 batches from the archive" in said
    assert "1 committed and 0 prepared" in said


def test_a_restore_fails_on_a_false_result_unless_it_stops_earlier(patched: Patch, tmp_path):
    thief = patched("ctx, to, amount, f", "ctx, to, amount - 1, f")
    archive = paying(patched(), thief).archive(tmp_path / "a")
    assert "--until 9 to stop before it" in verified("--archive", archive, code=CONVICTED)
    assert "after batch 9," in verified("--archive", archive, "--until", 9)


def test_a_committed_batch_that_contradicts_the_archive_is_refused(tmp_path):
    cluster, other = putting(), Journaled()
    other.until_checkpoint()
    other.execute()
    archive, cluster.batches[8] = cluster.archive(tmp_path / "a"), other.batches[8]
    assert "differ in batch 9" in verified(cluster.backup(tmp_path / "b", 8, until=9), "--archive", archive, code=8)


def test_a_restore_reports_where_the_old_journal_ends(tmp_path):
    cluster = putting()
    archive = cluster.archive(tmp_path / "a")
    said = bft(*RESTORE, "--archive", archive, "--until", 11, "--cluster", archive, "--out", tmp_path / "new")
    assert f"refers to the old one: 11 batches, root {cluster.written[11][0].root.hex()}" in said
    assert CONFIG.cluster in said
