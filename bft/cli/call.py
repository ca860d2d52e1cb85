"""`bft call`, `bft query` and `bft subscribe`: the commands for any service, with operations given as bytes."""

import base64
import json
import sys
from pathlib import Path
from typing import Any

import click

from bft.cli.calls import F, as_bytes, as_line, client_options, operation_options, operation_result
from bft.cli.options import OperandCommand
from bft.cli.output import examples, print_json
from bft.ops.escaping import field


def _bytes_options(command: F) -> F:
    """Add the ways to give an operation and to print the result."""
    options = (
        click.argument("text", required=False),
        click.option("--hex", "hexadecimal", metavar="DIGITS", help="The operation in hexadecimal."),
        click.option("--file", "path", metavar="FILE", help="A file that holds the operation; - for stdin."),
        click.option("--print-hex", is_flag=True, help="Print the result in hexadecimal."),
        operation_options,
    )
    for option in reversed(options):
        command = option(command)
    return command


@click.command(
    cls=OperandCommand,
    epilog=examples(
        "bft call increment --cluster mycluster",
        "bft call --hex 9202c40178 --print-hex",
        "bft call --file operation.bin --receipt operation.receipt > result.bin",
        "... | bft call --file -",
    ),
)
@_bytes_options
def call(
    text: str | None, *, hexadecimal: str | None, path: str | None, print_hex: bool, as_json: bool, **where: Any
) -> None:
    """Have the cluster's service execute an operation, given as TEXT, with --hex or with --file, and print the result.

    The result is printed unchanged, with a line feed if stdout is a terminal. Exits with 1 if the service refuses.
    """
    operation = _operation(text, hexadecimal, path)
    with operation_result(where, lambda client: client.call(operation)) as result:
        _print_result(result.value, result.seq, print_hex=print_hex, as_json=as_json)


@click.command(cls=OperandCommand, epilog=examples('bft query "balance north" --cluster mycluster'))
@_bytes_options
def query(
    text: str | None, *, hexadecimal: str | None, path: str | None, print_hex: bool, as_json: bool, **where: Any
) -> None:
    """Have the cluster's service answer a read, given and printed as with `bft call`.

    The answer includes every call that has returned. The service's `query` answers, so nothing is written. The read is
    ordered if the replicas do not agree in time, and for --receipt.
    """
    operation = _operation(text, hexadecimal, path)
    with operation_result(where, lambda client: client.query(operation), is_read=True) as read:
        _print_result(read.value, read.seq, print_hex=print_hex, as_json=as_json)


@click.command(
    epilog=examples("bft subscribe north/ --cluster mycluster", "bft subscribe --offset 17 --count 1 --json")
)
@click.argument("prefix", default="")
@click.option(
    "--offset",
    type=click.IntRange(1, (1 << 64) - 1),
    metavar="OFFSET",
    help="Begin with the event of this offset. Default: with the next event.",
)
@click.option("--count", type=click.IntRange(1), help="End after this many events.")
@client_options
@click.option("--json", "as_json", is_flag=True, help="Print one JSON object per event.")
def subscribe(prefix: str, *, offset: int | None, count: int | None, as_json: bool, **where: Any) -> None:
    """Print every event whose topic begins with PREFIX, once at least one correct replica vouches for the event.

    Runs until Ctrl-C. Each event is a line of offset, topic and data, separated by tabs. To resume without loss or
    repetition, give --offset the offset after the last offset that you handled. Exits with 1 if the events from
    OFFSET on are no longer kept, or if the service does not let you see the topics.
    """
    from itertools import islice

    from bft.sync import connect

    with connect(where["cluster"], identity=where["identity"], timeout=where["timeout"]) as client:
        try:
            for at, topic, data in islice(client.subscribe(as_bytes(prefix), offset=offset), count):
                if as_json:
                    click.echo(json.dumps({"offset": at, **field("topic", topic), **field("data", data)}))
                else:
                    click.echo(f"{at}\t{as_line(topic)}\t{as_line(data)}")
        except ValueError as error:  # the SDK refuses the prefix
            raise click.UsageError(str(error)) from error


def _print_result(value: bytes, seq: int, *, print_hex: bool, as_json: bool) -> None:
    if as_json:
        print_json({"result_base64": base64.b64encode(value).decode(), "seq": seq})
    elif print_hex:
        click.echo(value.hex())
    else:
        click.echo(value, nl=sys.stdout.isatty())


def _operation(text: str | None, hexadecimal: str | None, path: str | None) -> bytes:
    if [text, hexadecimal, path].count(None) != 2:
        raise click.UsageError("give one of TEXT, --hex DIGITS and --file FILE")
    if text is not None:
        return as_bytes(text)
    if hexadecimal is not None:
        try:
            return bytes.fromhex(hexadecimal)
        except ValueError as error:
            raise click.UsageError(f"--hex: {error}") from error
    if path == "-":
        return sys.stdin.buffer.read()
    from bft.config import read_file

    return read_file(Path(path or ""))
