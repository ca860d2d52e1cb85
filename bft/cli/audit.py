"""`bft audit`: who changed which right, quota or member, with proof for those who keep it."""

import base64
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

import click

from bft.cli.asking import where_to_administer
from bft.cli.output import examples, print_json, print_table
from bft.cli.paths import PATH
from bft.errors import EnvironmentFailure
from bft.ops.descriptions import in_words
from bft.ops.escaping import plain

if TYPE_CHECKING:
    from datetime import datetime

    from bft.audit import Gap, Line

_SUFFIX: Final = ".receipt"


@click.command(
    epilog=examples(
        "bft audit --cluster mycluster",
        "bft audit --since 2026-12-01 --json",
        "bft audit --save trail        (again and again: it adds what is new)",
        "bft audit --check trail --cluster mycluster/cluster.toml",
    )
)
@where_to_administer
@click.option("--since", metavar="DATE", type=click.DateTime(["%Y-%m-%d", "%Y-%m-%dT%H:%M:%S"]), help="In UTC.")
@click.option("--save", metavar="DIR", type=PATH, help="Add the lines that DIR does not have yet, with a proof.")
@click.option("--check", metavar="DIR", type=PATH, help="Ask no replica, but prove the lines that were saved in DIR.")
@click.option("--json", "as_json", is_flag=True, help="Print JSON.")
def audit(*, since: "datetime | None", save: Path | None, check: Path | None, as_json: bool, **where: Any) -> None:
    """List who changed which right, quota or member, when, and who approved it.

    It takes the role `root`, or an administrator's certificate while rights are off. `--check` needs only cluster.toml,
    and exits with 8 if a line was changed, invented or left out.
    """
    if save is not None and check is not None:
        raise click.UsageError("give one of --save and --check")
    found, summary = _asked(where, save) if check is None else _checked(check, where["cluster"])
    rows = [line for line in found if since is None or _is_since(line, since)]
    if as_json:
        print_json([_document(line) for line in rows])
        return
    if rows:
        print_table(("line#", "when", "by", "what"), map(_row, rows))
    click.echo(summary)


def _asked(where: dict[str, Any], directory: Path | None) -> "tuple[list[Line | Gap], str]":
    """Ask the cluster for all lines, or for those that follow the saved ones, and save these."""
    import asyncio

    from bft.audit import Answer, Gap, last_line
    from bft.cli.recording import save_receipt
    from bft.client import connect
    from bft.client.admin import Admin
    from bft.receipt import Receipt

    saved = None
    if directory is not None:
        directory.mkdir(exist_ok=True)
        latest = max(directory.glob("*" + _SUFFIX), default=None)
        saved = None if latest is None else last_line(Receipt.load(latest))

    async def ask() -> "tuple[list[Line | Gap], Answer]":
        found: list[Line | Gap] = []
        after = 0 if saved is None else saved.number
        async with connect(where["cluster"], identity=where["identity"], timeout=where["timeout"]) as client:
            while True:
                result = await Admin(client).audit(after)
                answer = Answer.decode(result.value)
                first = next(iter(answer.lines), None)
                if saved is not None and not found and (answer.last < after or _differs(first, saved)):
                    raise EnvironmentFailure(
                        f"{directory}: line {after} there is not the cluster's, but of another cluster, or of this one "
                        "before it was restored from a backup: name another directory"
                    )
                if first is None:
                    return found, answer
                if first.number > after + 1:
                    found.append(Gap(after + 1, first.number - 1))
                found += answer.lines
                after = answer.lines[-1].number
                if directory is not None:
                    await save_receipt(result, directory / f"{first.number:09}{_SUFFIX}")

    found, answer = asyncio.run(ask())
    if directory is None:
        return found, f"{answer.last} changes until {_moment(answer.time_ns)}"
    return found, f"{directory} has all {answer.last} changes until {_moment(answer.time_ns)}"


def _differs(first: "Line | None", saved: "Line") -> bool:
    """Whether the cluster's next line says that the saved one is not its own."""
    from bft.audit import follows

    return first is not None and first.number == saved.number + 1 and not follows(first, saved)


def _checked(directory: Path, cluster: Path) -> "tuple[list[Line | Gap], str]":
    from bft.audit import Line, verified
    from bft.epochs import public_epochs
    from bft.receipt import Receipt

    files = sorted(directory.glob("*" + _SUFFIX)) if directory.is_dir() else [directory]
    if not files:
        raise EnvironmentFailure(f"{directory}: no file there ends in {_SUFFIX}: `bft audit --save` writes them")
    found, until_ns = verified([Receipt.load(file) for file in files], public_epochs(cluster))
    first = found[0].number if isinstance(found[0], Line) else 1
    which = "all changes" if first == 1 else f"all changes from line {first} on,"
    return found, f"valid: these are {which} until {_moment(until_ns)}"


def _is_since(line: "Line | Gap", moment: "datetime") -> bool:
    from datetime import UTC

    from bft.audit import Gap

    return isinstance(line, Gap) or line.time_ns >= moment.replace(tzinfo=UTC).timestamp() * 10**9


def _row(line: "Line | Gap") -> tuple[str, str, str, str]:
    from bft.audit import Gap

    if isinstance(line, Gap):
        return f"{line.first}-{line.last}", "", "", "the cluster had given these up before they were asked for"
    by = line.by if not line.approved_by else f"{line.by}, approved by {', '.join(line.approved_by)}"
    return str(line.number), _moment(line.time_ns), by, plain(in_words(line.kind, line.change))


def _document(line: "Line | Gap") -> dict[str, Any]:
    from bft.audit import Gap

    if isinstance(line, Gap):
        return {"given_up": [line.first, line.last]}
    return {
        "line": line.number,
        "time_ns": line.time_ns,
        "by": line.by,
        "approved_by": line.approved_by,
        "what": in_words(line.kind, line.change),
        "kind": line.kind.name.lower(),
        "change_base64": base64.b64encode(line.change).decode(),
    }


def _moment(time_ns: int) -> str:
    from datetime import UTC, datetime

    return f"{datetime.fromtimestamp(time_ns // 10**9, UTC):%Y-%m-%d %H:%M:%S} UTC"
