"""`bft receipt`: checks receipts that `bft kv ... --receipt FILE` or the SDK's `client.with_receipt` gave."""

import base64
import json
import re
from datetime import UTC, datetime
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

import click

from bft.cli.calls import as_text
from bft.cli.options import PATH, offline
from bft.cli.output import Group, examples, warn_of_retired
from bft.errors import OtherFormat, VerificationFailed
from bft.service.canonical import readable_call
from bft.service.loader import KEY_VALUE

if TYPE_CHECKING:
    from bft.proofs.receipt import Verified
    from bft.proofs.state_proof import ProvenState

_SHOWN_MAX: Final = 400
_DEPTH_MAX: Final = 8  # of arrays within arrays


@click.group(
    cls=Group,
    epilog=examples(
        "bft kv put greeting hello --receipt put.receipt --cluster mycluster",
        "bft receipt verify put.receipt --cluster mycluster/cluster.toml",
    ),
)
def receipt() -> None:
    """Verify proofs of results."""


@receipt.command(epilog=examples("bft receipt verify put.receipt --cluster mycluster/cluster.toml"))
@offline
def verify(file: Path, cluster: Path, as_json: bool) -> None:
    """Check a receipt, or a proof of a stored value, without asking any replica.

    Needs only cluster.toml. With cluster.epochs beside that file, also warns of signers that were retired later. Exits
    with 8 when FILE proves nothing.
    """
    from bft.cli.output import print_json
    from bft.config import short_id
    from bft.proofs.epochs import load_epochs
    from bft.proofs.receipt import Receipt
    from bft.proofs.state_proof import StateProof, is_state_proof
    from bft.service.results import Ok

    epochs = load_epochs(cluster)
    config = epochs.current
    try:
        if is_state_proof(file):
            _show_stored(StateProof.load(file).verify(epochs), config.service, as_json=as_json)
            return
        verified = Receipt.load(file).verify(epochs)
    except OtherFormat:
        raise
    except VerificationFailed as error:
        raise VerificationFailed(f"{file} proves nothing: {error}") from error
    warn_of_retired(verified.retired)
    if as_json:
        print_json({"valid": True} | document(verified))
        return
    result = verified.result
    said = _shown(result.value) if isinstance(result, Ok) else f"error {result.code}: {_plain(result.message)}"
    signers = ", ".join(map(str, verified.signers))
    asked = _operation_text(verified.operation) if config.service == KEY_VALUE else _shown(verified.operation)
    if (call := readable_call(verified.operation)) is not None:
        asked, said = _cut(call), _cut(_ascii_json(result.value)) if isinstance(result, Ok) else said
    click.echo(
        f"valid: replicas {signers} of {short_id(verified.cluster)} signed this, at least one of them a correct one"
    )
    click.echo(f"  client           {_plain(verified.name)}, with key {verified.client.hex()}")
    click.echo(f"  asked            {asked}")
    if verified.is_query:
        click.echo("  as               a query, which changed nothing")
    click.echo(f"  and was told     {said}")
    click.echo(f"  at               {_moment(verified.time_ns)} by the cluster's clock")
    click.echo(f"  sequence number  {verified.seq}")
    click.echo(f"  vouched for by   {', '.join(dict.fromkeys(verified.members))}")
    click.echo(f"  fingerprint      {verified.fingerprint}")


@receipt.command(epilog=examples("bft receipt page --out verify.html"))
@click.option("--out", type=PATH, required=True, help="The HTML file to write.")
def page(out: Path) -> None:
    """Write a web page that verifies receipts, state proofs and evidence, for people who do not have bft.

    The page is one file, is the same for every cluster, and uses no network.
    """
    from importlib.resources import files

    from bft.proofs.envelope import save_whole

    save_whole(out, (files("bft.proofs") / "verify.html").read_bytes())
    click.echo(f"{out}: open the file in a browser, and drop a proof and cluster.toml on the page")


def _show_stored(proven: "ProvenState", service: str, *, as_json: bool) -> None:
    from bft.cli.output import print_json
    from bft.config import short_id
    from bft.kv import decode_entry, stored_key

    key, value = proven.key, proven.value
    if service == KEY_VALUE and key.startswith(prefix := stored_key(b"")):
        key = key[len(prefix) :]
        try:
            value = None if value is None else decode_entry(value, proven.referred).value
        except ValueError as error:
            raise VerificationFailed("the value is no entry of the key-value service") from error
    warn_of_retired(proven.retired)
    if as_json:
        fields = {"seq": proven.seq, "time_ns": proven.time_ns}
        encoded = None if value is None else base64.b64encode(value).decode()
        held = {"key_base64": base64.b64encode(key).decode(), "value_base64": encoded}
        print_json({"valid": True} | fields | held | _vouching(proven))
        return
    click.echo(
        f"valid: replicas {', '.join(map(str, proven.signers))} of {short_id(proven.cluster)} signed this, a quorum"
    )
    click.echo(f"  key             {_cut(_plain(key))}")
    click.echo(f"  held            {'nothing' if value is None else _cut(_plain(value))}")
    click.echo(f"  checkpoint      {proven.seq}, at {_moment(proven.time_ns)} by the cluster's clock")
    click.echo(f"  vouched for by  {', '.join(dict.fromkeys(proven.members))}")
    click.echo(f"  fingerprint     {proven.fingerprint}")


def _vouching(proven: "Verified | ProvenState") -> dict[str, Any]:
    """The cluster and the signers, as JSON."""
    return {
        "cluster": proven.cluster,
        "fingerprint": proven.fingerprint,
        "epoch": proven.epoch,
        "signers": list(proven.signers),
        "members": list(proven.members),
        "retired": list(proven.retired),
    }


def document(verified: "Verified") -> dict[str, Any]:
    """The proven result as JSON; bytes are in base64."""
    from bft.service.results import Ok

    result = verified.result
    return _vouching(verified) | {
        "client": verified.client.hex(),
        "name": verified.name,
        "session": verified.session,
        "number": verified.number,
        "position": verified.position,
        "operation_base64": base64.b64encode(verified.operation).decode(),
        "is_query": verified.is_query,
        "call": readable_call(verified.operation),
        "result_base64": base64.b64encode(result.value).decode() if isinstance(result, Ok) else None,
        "error": None if isinstance(result, Ok) else {"code": result.code, "message": result.message},
        "seq": verified.seq,
        "time_ns": verified.time_ns,
    }


def _operation_text(operation: bytes) -> str:
    """An operation of the key-value service, in the form that a user would type."""
    from bft.kv import Opcode

    match _unpacked(operation):
        case [int(opcode), *arguments] if opcode in {int(known) for known in Opcode}:
            words = [Opcode(opcode).name.lower(), *(_plain(argument) for argument in arguments)]
            return _cut(" ".join(words))
    return _shown(operation)


def _ascii_json(value: bytes) -> str:
    """The same JSON value in printable ASCII, for the reason that `readable_call` gives."""
    return re.sub("[^ -~]", lambda found: json.dumps(found[0])[1:-1], as_text(value))


def _shown(data: bytes) -> str:
    """Bytes for people: the decoded value if the bytes are MessagePack, otherwise the bytes as text."""
    value = _unpacked(data)
    return _cut(_plain(data if value is None else value))


def _unpacked(data: bytes) -> Any:
    """The array or number that the bytes encode; None for anything else."""
    from bft.messagepack import unpack_bounded

    try:
        value = unpack_bounded(data, array_max=len(data))
    except ValueError:
        return None
    # Printable text that happens to be MessagePack is a single character, and more likely text than a number.
    is_text = data.isascii() and data.decode("ascii").isprintable()
    return value if isinstance(value, list) or (type(value) is int and not is_text) else None


def _plain(value: Any, depth: int = 0) -> str:
    """A value as text. `repr` escapes unprintable characters, so that a hostile file cannot control the terminal."""
    if isinstance(value, list):
        if depth == _DEPTH_MAX:
            return "[...]"
        return f"[{', '.join([_plain(item, depth + 1) for item in value])}]"
    if isinstance(value, bytes):
        try:
            return repr(value.decode())
        except UnicodeDecodeError:
            return repr(value)
    return repr(value)


def _moment(time_ns: int) -> str:
    return datetime.fromtimestamp(time_ns // 10**9, UTC).isoformat()


def _cut(text: str) -> str:
    return text if len(text) <= _SHOWN_MAX else f"{text[:_SHOWN_MAX]}... ({len(text)} characters; --json has all)"
