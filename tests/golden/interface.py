"""The golden files of promises, and the functions that find each file's promises in today's code."""

from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import Final

import bft
from tests.golden import json_scenes
from tests.golden.commands import commands, exit_codes
from tests.golden.promises import Promises, as_text, report, unrecorded
from tests.golden.python_names import python_names
from tests.golden.texts import texts

BENCHMARKS: Final = "json/benchmarks.txt"
LISTS: Final = ("commands.txt", "python.txt", "texts.txt")  # these are found without running any command
FILES: Final[dict[str, Callable[[], Promises]]] = {
    "commands.txt": lambda: commands() | exit_codes(),
    "python.txt": python_names,
    "texts.txt": texts,
    "json/offline.txt": partial(json_scenes.fields_of, json_scenes.offline),
    "json/key-value.txt": partial(json_scenes.fields_of, json_scenes.key_value),
    "json/own-service.txt": partial(json_scenes.fields_of, json_scenes.own_service),
    "json/equivocation.txt": partial(json_scenes.fields_of, json_scenes.equivocation),
    BENCHMARKS: partial(json_scenes.fields_of, json_scenes.benchmarks),
}


def record_additions(folder: Path) -> None:
    """Record each list that has grown, in the folder of an unreleased version.  A broken promise is never recorded."""
    for name in LISTS:
        present = FILES[name]()
        if unrecorded(name, present) and not report(name, present):
            folder.mkdir(exist_ok=True)
            (folder / name).write_text(as_text(present, bft.__version__))


def record_missing(folder: Path, *, with_benchmarks: bool) -> None:
    """Record each file that the folder does not have yet."""
    for name, find in FILES.items():
        path = folder / name
        if path.exists() or (name == BENCHMARKS and not with_benchmarks):
            continue
        text = as_text(find(), bft.__version__)
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(text)
