"""`bft evidence`: proofs that a replica contradicted itself.  Anybody can check them with the public keys alone.

A file of evidence is the EVIDENCE frame of docs/protocol.md, byte for byte.
"""

import os
from collections import Counter
from collections.abc import Sequence
from pathlib import Path
from shlex import quote
from typing import TYPE_CHECKING, Any

import click

from bft.cli.offline import offline
from bft.cli.operands import cluster_directory
from bft.cli.output import Group, examples
from bft.cli.paths import PATH
from bft.errors import ConfigurationError, InvalidMessage, VerificationFailed
from bft.ops.evidence import open_evidence

if TYPE_CHECKING:
    from bft.config import ClusterConfig
    from bft.core.messages import Evidence
    from bft.ops.observation import Observation


@click.group(
    cls=Group,
    epilog=examples(
        "bft evidence list mycluster --save proofs", "bft evidence verify proofs/replica-0.evidence --cluster mycluster"
    ),
)
def evidence() -> None:
    """List, save, audit and verify proofs of misbehaviour."""


@evidence.command("list", epilog=examples("bft evidence list mycluster", "bft evidence list mycluster --save proofs"))
@cluster_directory
@click.option("--save", metavar="TO", type=PATH, help="Write each proof to a file in this directory.")
@click.option("--json", "as_json", is_flag=True, help="Print JSON.")
def list_evidence(directory: Path, save: Path | None, as_json: bool) -> None:
    """List the proofs of misbehaviour that the replicas of the cluster in DIR have.

    Every proof is verified here before it is shown.
    """
    from bft.core.quorum import Quorums
    from bft.errors import NoQuorum
    from bft.ops.directory import Home
    from bft.ops.observation import check_certificate, observe

    home = Home.open(directory)
    observations = observe(home)
    check_certificate(home, observations)
    if not any(o.reachable for o in observations):
        raise NoQuorum(
            f"no replica of {home.config.cluster} answers: start them with `bft cluster up {quote(str(directory))}`"
        )
    proofs: dict[int, tuple[Evidence, list[int]]] = {}
    recorded = _recorded(observations, weak=Quorums.of(len(home.config.replicas)).weak)
    for observation in observations:
        if observation.baseless:
            click.echo(f"replica {observation.id} shows evidence that proves nothing: {observation.baseless}", err=True)
        for proof in observation.proofs:
            proofs.setdefault(proof.accused, (proof, []))[1].append(observation.id)
    rows = [
        describe(proof) | {"held_by": holders, "recorded_at": recorded.get(accused)}
        for accused, (proof, holders) in sorted(proofs.items())
    ]
    if save is not None:
        _save([proofs[accused][0] for accused in sorted(proofs)], rows, save)
    _print(rows, where="held by", none="no replica holds evidence", as_json=as_json)


@evidence.command(
    epilog=examples(
        "bft evidence audit mycluster/replica-*",
        "bft evidence audit from-alice/replica-0 from-bob/replica-2 --save proofs",
    )
)
@click.argument("directories", metavar="DIR...", nargs=-1, required=True, type=PATH)
@click.option("--save", metavar="TO", type=PATH, help="Write each proof to a file there.")
@click.option("--json", "as_json", is_flag=True, help="Print JSON.")
def audit(directories: tuple[Path, ...], save: Path | None, as_json: bool) -> None:
    """Compare the logs of several replicas, and prove which replicas contradicted themselves.

    Each DIR is a replica's directory, or a copy of it. Nothing in it is changed, and no replica has to run. If two
    replicas executed different batches, this finds at least f + 1 culprits (2 of 4), and never accuses a correct
    replica.
    """
    from bft.auth import Authenticator
    from bft.codec import Limits
    from bft.config import load_replica
    from bft.core.evidence import proofs_in
    from bft.epochs import in_present_epoch
    from bft.storage.logfile import Identity
    from bft.storage.records import decode_records, of_epoch
    from bft.storage.segments import read

    os.environ.pop("BFT_CLUSTER", None)
    configs = [in_present_epoch(load_replica(directory)) for directory in directories]
    cluster = configs[0].cluster
    if any(config.cluster.domain != cluster.domain for config in configs):
        raise ConfigurationError("these replicas belong to different clusters: audit one cluster at a time")
    limits = Limits.of(cluster.parameters)
    authenticator = Authenticator(cluster.domain, cluster.replica_keys, limits)
    logs = [
        decode_records(of_epoch(entries, limits.parameters.begins.seq) or (), limits, truncated=truncated)
        for truncated, entries in (read(config.data, Identity(cluster.incarnation, config.id)) for config in configs)
    ]
    proofs = proofs_in(logs, genuine=authenticator.is_genuine)
    rows = [describe(proof) | {"held_by": [config.id for config in configs], "recorded_at": None} for proof in proofs]
    if save is not None:
        _save(proofs, rows, save)
    _print(rows, where="compared", none="no replica contradicted itself in these logs", as_json=as_json)


def _recorded(observations: "Sequence[Observation]", *, weak: int) -> dict[int, int]:
    """The batches that put a replica's guilt on record, as f+1 replicas tell them."""
    told = Counter(pair for o in observations for pair in (o.get("convictions") or {}).items())
    return {accused: seq for (accused, seq), replicas in told.items() if replicas >= weak}


def _save(proofs: "list[Evidence]", rows: list[dict[str, Any]], directory: Path) -> None:
    from bft.codec import encode_frame

    directory.mkdir(parents=True, exist_ok=True)
    for row, proof in zip(rows, proofs, strict=True):
        file = directory / f"replica-{proof.accused}.evidence"
        file.write_bytes(encode_frame(proof))
        row["file"] = str(file)


@evidence.command(epilog=examples("bft evidence verify proofs/replica-0.evidence --cluster mycluster"))
@offline
def verify(file: Path, cluster: Path, as_json: bool) -> None:
    """Check a proof without asking any replica; needs only the public keys in cluster.toml.

    Exits with 8 when FILE proves nothing.
    """
    from bft.cli.output import print_json
    from bft.epochs import public_epochs

    epochs = public_epochs(cluster)
    config = epochs.current
    try:
        proof = epochs.find(lambda config: open_evidence(_frame_body(file.read_bytes(), config), config))
    except VerificationFailed as error:
        raise VerificationFailed(f"{file} proves nothing: {error}") from error
    found = describe(proof)
    if as_json:
        print_json({"valid": True, "cluster": config.cluster} | found)
        return
    at = f"view {found['view']}" + ("" if found["seq"] is None else f", sequence number {found['seq']}")
    click.echo(f"valid: replica {proof.accused} of {config.cluster} signed {_what(proof)} for {at}")
    click.echo(f"  one says       {found['first']}")
    click.echo(f"  the other says {found['second']}")


def _what(proof: "Evidence") -> str:
    first, second = type(proof.first.message).__name__, type(proof.second.message).__name__
    return f"two conflicting {first}s" if first == second else f"a {second} that hides its {first}"


def _frame_body(frame: bytes, config: "ClusterConfig") -> bytes:
    from bft.codec import FrameSplitter, Limits, MessageType

    splitter = FrameSplitter(Limits.of(config.parameters).peer)
    try:
        frames = splitter.feed(frame)
    except InvalidMessage as error:
        raise VerificationFailed(f"not a frame: {error}") from error
    if len(frames) != 1 or splitter.buffered or frames[0][0] != MessageType.EVIDENCE:
        raise VerificationFailed("not one whole EVIDENCE frame")
    return frames[0][1]


def describe(proof: "Evidence") -> dict[str, Any]:
    """The two statements as JSON."""
    from bft.core.messages import Checkpoint, ViewChange

    first, second = proof.first.message, proof.second.message

    def claim(statement: Any, digest: bytes) -> str:
        if isinstance(statement, ViewChange):
            return digest.hex()
        return (statement.root if isinstance(statement, Checkpoint) else statement.digest).hex()

    return {
        "accused": proof.accused,
        "statements": " ".join(dict.fromkeys((type(first).__name__, type(second).__name__))),
        "view": getattr(first, "view", None),
        "seq": getattr(first, "seq", None),
        "first": claim(first, proof.first.digest),
        "second": claim(second, proof.second.digest),
    }


def _print(rows: list[dict[str, Any]], *, where: str, none: str, as_json: bool) -> None:
    """Print a row for each proof, or `none` if there is no proof; `where` heads the column of its holders."""
    from bft.cli.output import print_json, print_table

    if as_json:
        print_json(rows)
    elif rows:
        statements = ("accused#", "statements", "view#", "seq#", "one says", "the other says")
        print_table((*statements, where, "recorded#", "file"), map(_cells, rows))
    else:
        click.echo(none)


def _cells(row: dict[str, Any]) -> list[str]:
    from bft.cli.output import short

    numbers = ["-" if row[key] is None else str(row[key]) for key in ("view", "seq")]
    held = ", ".join(map(str, row["held_by"]))
    digests = [short(row["first"]), short(row["second"])]
    recorded = "-" if row["recorded_at"] is None else str(row["recorded_at"])
    return [str(row["accused"]), row["statements"], *numbers, *digests, held, recorded, row.get("file", "")]
