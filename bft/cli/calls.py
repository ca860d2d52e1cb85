"""Helpers for the commands that call a cluster: common options, connecting, and printing bytes."""

from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final, TypeVar

import click

from bft.cli.hints import CLUSTER_VARIABLE, current_hints
from bft.cli.options import PATH, Real, check_output_path
from bft.errors import BftError
from bft.ops.escaping import field, plain

if TYPE_CHECKING:
    from bft.client import Client, Entry, KeyValueClient, ProvenRefusal
    from bft.ops.governance.approvals import Administrator

T = TypeVar("T")
F = TypeVar("F", bound=Callable[..., Any])
_REASON_BYTES_MAX: Final = 500  # duplicated from `bft.governance.pending_commands`, which is slow to import
_OUTCOMES: Final = {"no": "not executed", "maybe": "outcome unknown", "yes": "executed"}  # appended to an error message
_DAY_NS: Final = 86_400 * 10**9


def _identity_option(default: str | None) -> Callable[[F], F]:
    """Return the --as option.  It is the same in every command, except for the default identity."""
    return click.option(
        "--as",
        "identity",
        metavar="NAME",
        default=default,
        show_default=True,
        envvar="BFT_AS",
        help="The identity to act as: a name in the cluster's clients/ directory, or a directory.  [env: BFT_AS]",
    )


def _note_cluster(_ctx: click.Context, _parameter: click.Parameter, path: Path) -> Path:
    current_hints().cluster = path.parent if path.is_file() else path
    return path


_CLUSTER = click.option(
    "--cluster",
    metavar="PATH",
    type=PATH,
    envvar=CLUSTER_VARIABLE,
    required=True,
    callback=_note_cluster,
    help="The cluster's directory, or its cluster.toml.  [env: BFT_CLUSTER]",
)


def cluster_option(command: F) -> F:
    """Add `--cluster` to a command that defines its own `--timeout`."""
    return _CLUSTER(command)


def as_client(command: F) -> F:
    """Add `--as` to a command that any client may run."""
    return _identity_option("default")(command)


def as_administrator(command: F) -> F:
    """Add `--as` to a command for administrators."""
    return _identity_option("admin")(command)


def as_observer(command: F) -> F:
    """Add `--as` to a command that reads the replicas' status.  The default is any local administrator identity."""
    return _identity_option(None)(command)


_TIMEOUT = click.option(
    "--timeout",
    type=Real(0.01),
    default=30.0,
    show_default=True,
    help="Seconds to wait for the cluster.",
)
_OPTIONS = (
    _CLUSTER,
    as_client,
    _TIMEOUT,
    click.option(
        "--receipt",
        metavar="FILE",
        type=PATH,
        help="Save a proof of the request and the result, for `bft receipt verify`.",
    ),
    click.option("--json", "as_json", is_flag=True, help="Print JSON."),
)


def operation_options(command: F) -> F:
    """Add the options of a command that executes a single operation on the cluster."""
    for option in reversed(_OPTIONS):
        command = option(command)
    return command


def client_options(command: F) -> F:
    """Add --cluster, --as and --timeout to a command that manages the connection without `operation_result`."""
    return _CLUSTER(as_client(_TIMEOUT(command)))


def timeout_option(command: F) -> F:
    """Add only the --timeout option."""
    return _TIMEOUT(command)


def admin_options(command: F) -> F:
    """Add --cluster, --as and --timeout to a command for administrators."""
    return _CLUSTER(as_administrator(_TIMEOUT(command)))


def proposal_options(command: F) -> F:
    """Add --reason and --days to the `admin_options`.  The command receives --days in nanoseconds, as `valid_ns`."""
    days = click.option(
        "--days",
        "valid_ns",
        type=click.IntRange(1, 30),
        default=7,
        show_default=True,
        callback=lambda _context, _parameter, days: days * _DAY_NS,
        help="Number of days that the other members have to approve the proposal.",
    )
    return days(reason_option(admin_options(command)))


def _reason(_context: click.Context, _parameter: click.Parameter, text: str) -> str:
    if not text.isprintable() or len(text.encode()) > _REASON_BYTES_MAX:
        raise click.BadParameter(f"the reason must be a single line of at most {_REASON_BYTES_MAX} bytes")
    return text


reason_option = click.option(
    "--reason", default="", callback=_reason, help="An explanation for the members who are asked to approve."
)


@contextmanager
def operation_result(
    where: dict[str, Any],
    call_with: "Callable[[KeyValueClient], Awaitable[T]]",
    *,
    is_read: bool = False,
    prepare: "Callable[[Client], Awaitable[None]] | None" = None,
) -> Iterator[T]:
    """Connect, `prepare`, run the operation and close; yields the result, and notes its `seq` in `where`.

    A read opens no session unless it has to be ordered, as for a receipt.
    A receipt that cannot be obtained or saved is an error, but only after the caller has printed the result.
    """
    try:
        answer, failure = _run_operation(where, call_with, prepare, session=not is_read or where["receipt"] is not None)
    except BftError as error:
        if not is_read:
            error.add_note(_OUTCOMES[error.executed])
        raise
    yield answer
    if failure is not None:
        failure.add_note(_OUTCOMES["yes"])
        raise failure


def _run_operation(
    where: dict[str, Any],
    call_with: "Callable[[KeyValueClient], Awaitable[T]]",
    prepare: "Callable[[Client], Awaitable[None]] | None",
    *,
    session: bool,
) -> tuple[T, BftError | OSError | None]:
    import asyncio

    from bft.client import NoReceipt, ProvenRefusal, connect

    receipt: Path | None = where["receipt"]
    if receipt is not None:  # before the operation is executed
        check_output_path(receipt)

    async def ask() -> tuple[T, BftError | OSError | None]:
        path = where["cluster"]
        identity = where["identity"]
        timeout = where["timeout"]
        async with connect(path, identity=identity, timeout=timeout, session=session) as client:
            if prepare is not None:
                await prepare(client)
            try:
                if receipt is None:
                    return await call_with(client), None
                answer, proof = await client.with_receipt.last(call_with)
            except ValueError as error:  # the SDK refuses the operation, for example as too large
                raise click.UsageError(str(error)) from error
            except NoReceipt as error:
                return error.result, error
            except ProvenRefusal as refusal:
                _save_refusal(refusal, receipt)
                raise
            finally:
                where["seq"] = client.status().last_seq
        try:
            proof.save(receipt)
        except OSError as error:
            return answer, error
        return answer, None

    return asyncio.run(ask())


def _save_refusal(refusal: "ProvenRefusal", path: Path | None) -> None:
    """Save the receipt of a refusal.  If that fails, only warn, so that the refusal is still reported."""
    try:
        if path is not None:
            refusal.receipt.save(path)
    except OSError as error:
        click.echo(plain(f"warning: could not save the receipt of the refusal: {error}"), err=True)


def as_bytes(text: str) -> bytes:
    """Convert a command-line argument back to the bytes that the shell passed."""
    return text.encode("utf-8", "surrogateescape")


def as_text(value: bytes) -> str:
    """Decode bytes as UTF-8, escaping any invalid bytes."""
    return value.decode("utf-8", "backslashreplace")


def as_line(value: bytes) -> str:
    """Decode bytes for use within a line of output, escaping anything that could control a terminal."""
    return plain(as_text(value))


def entry_document(key: bytes, entry: "Entry") -> dict[str, Any]:
    """Return the JSON representation of a key and its entry."""
    document = {
        **field("key", key),
        **field("value", entry.value),
        "mod_revision": entry.mod_revision,
        "create_revision": entry.create_revision,
        "version": entry.version,
    }
    if entry.expires_ns is not None:
        document["expires_ns"] = entry.expires_ns
    if entry.lease:
        document["lease"] = entry.lease
    return document


# --- governance


def as_member(where: dict[str, Any], act: "Callable[[Administrator], Awaitable[T]]") -> T:
    """Connect for the member whose directory `where` names, act, and close."""
    import asyncio

    from bft.ops.governance.approvals import Administrator

    async def run() -> T:
        path = where["cluster"]
        identity = where["identity"]
        timeout = where.get("timeout", 30.0)
        reason = where.get("reason", "")
        async with Administrator.open(
            path, identity=identity, timeout_s=timeout, report=click.echo, reason=reason
        ) as own:
            return await act(own)

    return asyncio.run(run())
