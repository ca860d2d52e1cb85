"""Helpers for the commands that call a cluster: common options and connecting."""

from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager
from functools import partial, wraps
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

import click
from msgspec import Struct

from bft.cli.echo import echo
from bft.cli.hints import current_hints
from bft.cli.invocation import current_invocation
from bft.cli.options import PATH, cluster_option, combined, json_option, may_overwrite, overwrite_option
from bft.cli.output import warn
from bft.cli.value_types import Duration, Whole
from bft.common.escaping import field, plain
from bft.common.output_files import check_output
from bft.errors import BftError

if TYPE_CHECKING:
    from bft.client import Client, Entry, KeyValueClient, ProvenRefusal
    from bft.ops.governance.approvals import Administrator

type Callback = Callable[..., Any]  # the function of a command
_REASON_BYTES_MAX: Final = 500  # duplicated from `bft.governance.pending_commands`, which is slow to import
_DAY_NS: Final = 86_400 * 10**9
_TIMEOUT_S: Final = 30.0


class Target(Struct, frozen=True):
    """The cluster that a command calls, the identity that it uses, and how long it waits."""

    cluster: Path  #: The cluster's directory, or its cluster.toml.
    identity: str  #: A name in the cluster's clients/ directory, or the path of an identity's directory.
    timeout: float = _TIMEOUT_S  #: In seconds.

    def connect(self, *, session: bool = True) -> Client:
        """Return a client for the cluster, to be opened with `async with`."""
        from bft.client import connect

        return connect(self.cluster, identity=self.identity, timeout=self.timeout, session=session)


def _identity_option[F: Callable[..., Any]](default: str | None) -> Callable[[F], F]:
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


as_client = _identity_option("default")
as_administrator = _identity_option("admin")
as_observer = _identity_option(None)  # any local administrator may read the replicas' status


def timeout_option[F: Callable[..., Any]](default_s: float = _TIMEOUT_S) -> Callable[[F], F]:
    """Return the --timeout option."""
    return click.option(
        "--timeout", type=Duration(0.01), default=default_s, show_default=True, help="Seconds to wait for the cluster."
    )


def metrics_option[F: Callable[..., Any]](text: str, *, expose_value: bool = True) -> Callable[[F], F]:
    """Return the --metrics option.  While the command runs, every lie that it detects is written to the file."""
    return click.option(
        "--metrics", metavar="FILE", type=PATH, callback=_export_lies, expose_value=expose_value, help=text
    )


def lie_metrics_option[F: Callable[..., Any]](command: F) -> F:
    """Add --metrics to a command that has no metrics of its own."""
    return metrics_option("Record replicas that lie in this file, for Prometheus.", expose_value=False)(command)


def _export_lies(context: click.Context, _parameter: click.Parameter, path: Path | None) -> Path | None:
    if path is not None and not context.resilient_parsing:
        from bft.ops.metrics_file import exporting_lies

        context.find_root().with_resource(exporting_lies(path, warn))
    return path


def _note_cluster(_ctx: click.Context, _parameter: click.Parameter, path: Path) -> Path:
    current_hints().cluster = path.parent if path.is_file() else path
    return path


def target_options(*, default_identity: str, timeout_s: float = _TIMEOUT_S) -> Callable[[Callback], Callback]:
    """Return a decorator that adds --cluster, --as and --timeout, and passes them to the command as one `target`."""
    options = combined(
        cluster_option("The cluster's directory, or its cluster.toml.", required=True, callback=_note_cluster),
        _identity_option(default_identity),
        timeout_option(timeout_s),
    )

    def add(command: Callback) -> Callback:
        @wraps(command)  # this also keeps the options that the command already has
        def with_target(*, cluster: Path, identity: str, timeout: float, **others: Any) -> Any:
            return command(target=Target(cluster, identity, timeout), **others)

        return options(with_target)

    return add


def _reason(_context: click.Context, _parameter: click.Parameter, text: str) -> str:
    if not text.isprintable() or len(text.encode()) > _REASON_BYTES_MAX:
        raise click.BadParameter(f"the reason must be a single line of at most {_REASON_BYTES_MAX} bytes")
    return text


client_options = target_options(default_identity="default")
admin_options = target_options(default_identity="admin")
#: For a command that executes a single operation on the cluster.
operation_options = combined(
    client_options,
    click.option(
        "--receipt",
        metavar="FILE",
        type=PATH,
        help="Save a proof of the request and the result, for `bft receipt verify`.",
    ),
    overwrite_option,
    json_option,
)
reason_option = click.option(
    "--reason", default="", callback=_reason, help="An explanation for the members who are asked to approve."
)
#: For a command that proposes a change.  It receives --days in nanoseconds, as `valid_ns`.
proposal_options = combined(
    click.option(
        "--days",
        "valid_ns",
        type=Whole(1, 30, unit="days"),
        default=7,
        show_default=True,
        callback=lambda _context, _parameter, days: days * _DAY_NS,
        help="Number of days that the other members have to approve the proposal.",
    ),
    reason_option,
    admin_options,
)


@contextmanager
def operation_result[T](
    target: Target,
    call_with: Callable[[KeyValueClient], Awaitable[T]],
    *,
    receipt: Path | None,
    is_read: bool = False,
    prepare: Callable[[Client], Awaitable[None]] | None = None,
) -> Iterator[tuple[T, int]]:
    """Connect, call `prepare`, run the operation and disconnect.  Yield the result and its sequence number.

    The sequence number is 0 if nothing was ordered.  A read does not open a session unless it has to be ordered, for
    example to get a receipt.  If the `receipt` cannot be obtained or saved, the error is raised only when the block
    exits, so that the caller can print the result first.
    """
    if not is_read:
        current_invocation().executed = "no"
        call_with = partial(_tracking_outcome, call_with)
    session = not is_read or receipt is not None
    answer, seq, failure = _run_operation(target, call_with, prepare, receipt, session=session)
    yield answer, seq
    if failure is not None:
        raise failure


def run_listing(
    target: Target, print_with: Callable[[KeyValueClient], Awaitable[None]], *, receipt: Path | None
) -> None:
    """Run a read that prints its result page by page, so that the result does not have to fit into memory."""
    _, _, failure = _run_operation(target, print_with, None, receipt, session=receipt is not None)
    if failure is not None:
        raise failure


async def _tracking_outcome[T](call_with: Callable[[KeyValueClient], Awaitable[T]], client: KeyValueClient) -> T:
    """Run a write and keep `Invocation.executed` up to date, so that it is also true after an interruption."""
    invocation = current_invocation()
    invocation.executed = "maybe"
    try:
        answer = await call_with(client)
    except BftError as error:
        invocation.executed = error.executed
        raise
    except ValueError:  # the SDK rejected the operation
        invocation.executed = "no"
        raise
    invocation.executed = "yes"
    return answer


def _run_operation[T](
    target: Target,
    call_with: Callable[[KeyValueClient], Awaitable[T]],
    prepare: Callable[[Client], Awaitable[None]] | None,
    receipt: Path | None,
    *,
    session: bool,
) -> tuple[T, int, BftError | OSError | None]:
    """Return the result, its sequence number, and the error that prevented the receipt from being saved, if any."""
    import asyncio

    from bft.client import NoReceipt, ProvenRefusal

    if receipt is not None:  # before the operation is executed
        check_output(receipt, overwrite=may_overwrite())

    async def ask() -> tuple[T, int, BftError | OSError | None]:
        async with target.connect(session=session) as client:
            if prepare is not None:
                await prepare(client)
            try:
                if receipt is None:
                    answer = await call_with(client)
                    return answer, client.status().last_seq, None
                answer, proof = await client.with_receipt._whole(call_with)  # noqa: SLF001 (not public)
            except ValueError as error:  # the SDK rejected the operation, for example because it is too large
                raise click.UsageError(str(error)) from error
            except NoReceipt as error:
                return error.result, client.status().last_seq, error
            except ProvenRefusal as refusal:
                _save_refusal(refusal, receipt)
                raise
            seq = client.status().last_seq
        try:
            proof.save(receipt, overwrite=may_overwrite())
        except OSError as error:
            return answer, seq, error
        return answer, seq, None

    return asyncio.run(ask())


def _save_refusal(refusal: ProvenRefusal, path: Path | None) -> None:
    """Save the receipt of a refusal.  If that fails, only warn, so that the refusal is still reported."""
    try:
        if path is not None:
            refusal.receipt.save(path, overwrite=may_overwrite())
    except OSError as error:
        echo(plain(f"warning: could not save the receipt of the refusal: {error}"), err=True)


def entry_document(key: bytes, entry: Entry) -> dict[str, Any]:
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


def as_member[T](target: Target, act: Callable[[Administrator], Awaitable[T]], *, reason: str = "") -> T:
    """Connect as the administrator of the target's member, and return the result of `act`.

    `reason` is attached to any proposal that `act` makes.
    """
    import asyncio

    from bft.ops.governance.approvals import Administrator

    async def run() -> T:
        async with Administrator.open(
            target.cluster, identity=target.identity, timeout_s=target.timeout, report=echo, reason=reason
        ) as own:
            return await act(own)

    return asyncio.run(run())
