"""What a release promises to other programs, as lines of text, and the rule by which later code keeps the promise.

A line is `subject = fact; fact`, such as `bft kv put --ttl = takes a number; optional`.  Later code may add subjects
and facts, but every recorded one has to stay.  `required` works the other way round, because it is a demand on the
caller: it may go away, and nothing that a release had may gain a required part.
"""

import re
from collections.abc import Iterator
from pathlib import Path
from typing import Final

from tests.golden.files import GOLDEN, RELEASES

#: The facts about each subject.
Promises = dict[str, list[str]]

REQUIRED: Final = "required"

_RANGE: Final = re.compile(r"from (\S+) to (\S+)")
_HEADER: Final = "# Recorded by `make golden` from bft {version}. Edit a line only to accept a deliberate break.\n"
_ADVICE: Final = (
    "Programs that follow the manual depend on this (docs/reference/compatibility.md).  If the break is an accident, "
    "undo it.  If users gain by it, give its upgrade step in the changelog, and edit these lines of the file by hand: "
    "delete what is gone, and write what is new or has changed as `subject = fact; fact`."
)


def as_text(promises: Promises, version: str) -> str:
    lines = [f"{subject} = {'; '.join(facts)}\n" for subject, facts in promises.items()]
    text = _HEADER.format(version=version) + "".join(lines)
    if from_text(text) != promises:
        raise ValueError("each subject needs a fact, and neither may contain a separator")
    return text


def from_text(text: str) -> Promises:
    promises = {}
    for line in text.splitlines():
        if not line.startswith("#"):
            subject, _, facts = line.partition(" = ")
            promises[subject] = facts.split("; ")
    return promises


def recorded_files(name: str) -> list[Path]:
    """The file with this name of each release that has one."""
    return [release / name for release in RELEASES if (release / name).exists()]


def unrecorded(name: str, present: Promises) -> list[str]:
    """The subjects with a fact that none of the files called `name` contains, so that nothing protects it yet."""
    files = [from_text(path.read_text()) for path in recorded_files(name)]
    recorded = {(subject, fact) for file in files for subject, facts in file.items() for fact in facts}
    return [subject for subject, facts in present.items() if any((subject, fact) not in recorded for fact in facts)]


def report(name: str, present: Promises) -> str:
    """Which promises in the releases' files called `name` are broken, and what to do; empty if all are kept."""
    if not recorded_files(name):
        return f"No release has the file {name}: run `make golden`."
    lines = []
    for path in recorded_files(name):
        changes = list(broken(from_text(path.read_text()), present))
        if changes:
            lines.append(f"Today's code breaks promises in {path.relative_to(GOLDEN)}:")
            lines += [f"  {change}" for change in changes]
    if lines:
        lines.append(_ADVICE)
    return "\n".join(lines)


def broken(recorded: Promises, present: Promises) -> Iterator[str]:
    """A sentence for each recorded promise that is no longer kept."""
    gone: list[str] = []
    for subject, facts in recorded.items():
        if any(subject.startswith((f"{each} ", f"{each}.")) for each in gone):
            continue
        if subject not in present:
            gone.append(subject)
            yield f"`{subject}` no longer exists"
            continue
        if not all(_holds(fact, present[subject]) for fact in facts):
            yield f"`{subject}` has changed: it was [{'; '.join(facts)}], and is now [{'; '.join(present[subject])}]"
    for subject, facts in present.items():
        if REQUIRED in facts and subject not in recorded and _owner(subject) in recorded:
            yield f"`{subject}` is new and required, so existing programs fail: it is [{'; '.join(facts)}]"


def _holds(fact: str, present: list[str]) -> bool:
    if fact == REQUIRED or fact in present:
        return True
    old = _RANGE.fullmatch(fact)
    if old is None:
        return False
    ranges = [new for new in map(_RANGE.fullmatch, present) if new]
    return all(float(new[1]) <= float(old[1]) and float(old[2]) <= float(new[2]) for new in ranges)


def _owner(subject: str) -> str:
    """The command of an option, the function of a parameter, or the class of a method."""
    return re.sub(r"[ .][^ .]+$", "", subject)
