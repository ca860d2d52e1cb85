"""The promises of `--json`: the fields that each command prints in real runs, with their types.

A scene runs commands, and notes what they print.  A field is promised only if a scene makes it appear, so a scene has
to give the same fields each time.  `.items[].key` is the field `key` of the objects in the list `items`.
"""

import contextlib
import io
import json
from collections.abc import Iterator
from pathlib import Path
from typing import Any, Final

from bft.cli import main
from bft.errors import ExitCode
from tests.golden.promises import Promises
from tests.helpers.processes.cluster import redirected

_TYPES: Final = {bool: "boolean", int: "number", float: "number", str: "string", list: "list", dict: "object"}


class Fields:
    """Runs commands with `--json`, and collects the fields of their output."""

    def __init__(self) -> None:
        self._types: dict[str, set[str]] = {}

    def run(
        self,
        command: str,
        *arguments: str | Path | int,
        case: str = "",
        code: int | None = ExitCode.OK,
        varying: tuple[str, ...] = (),
        only: tuple[str, ...] = (),
    ) -> Any:
        """Run `bft COMMAND --json`, which must end with `code` if there is one, and return the first document.

        `case` tells apart the forms of one command's output.  `varying` names the fields whose content differs from
        run to run, such as a table of counters: only their presence is noted.  With `only`, all other fields are
        ignored.
        """
        words = [*command.split(), *map(str, arguments), "--json"]
        with redirected() as printed, contextlib.redirect_stderr(io.StringIO()) as complaints:
            ended = main.run(words)
        assert code in (None, ended), (
            f"`bft {' '.join(words)}` ended with {ended} instead of {code}: {complaints.getvalue()}"
        )
        subject = f"bft {command} --json"
        if case:
            subject += f" ({case})"
        documents = list(_documents(printed()))
        assert documents, f"`bft {' '.join(words)}` printed nothing"
        for document in documents:
            self._note(subject, document)
            for path, value in _below("", document, varying):
                if not only or path.removeprefix(".") in only:
                    self._note(f"{subject} {path}", value)
        return documents[0]

    def _note(self, subject: str, value: object) -> None:
        types = self._types.setdefault(subject, {"present"})
        if value is not None:
            types.add(_TYPES[type(value)])

    def promises(self) -> Promises:
        return {subject: ["present", *sorted(types - {"present"})] for subject, types in sorted(self._types.items())}


def _documents(text: str) -> Iterator[Any]:
    """The one document of the text, or one for each line."""
    try:
        yield json.loads(text)
    except json.JSONDecodeError:
        yield from map(json.loads, text.splitlines())


def _below(path: str, value: object, varying: tuple[str, ...]) -> Iterator[tuple[str, object]]:
    """Every field inside the value, with its path.  The fields of an object with a `kind` are noted for that kind."""
    if isinstance(value, list):
        for item in value:
            yield from _below(f"{path}[]", item, varying)
    elif isinstance(value, dict):
        if "kind" in value:
            path += f"<{value['kind']}>"
        for key, inner in value.items():
            if key in varying:
                yield f"{path}.{key}", None
            else:
                yield f"{path}.{key}", inner
                yield from _below(f"{path}.{key}", inner, varying)
