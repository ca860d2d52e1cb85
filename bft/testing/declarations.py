"""The check that a replica makes when it starts with a new release, without a cluster."""

from pathlib import Path

from bft.config.release import find_release
from bft.config.release_import import loaded
from bft.service import StateMachine
from bft.service.declarations import Declarations, conflicts_between
from bft.service.typed import declarations_of, objections_to


class DeclarationsDiffer(AssertionError):
    """A cluster would refuse the new class; the text has a line for each reason, with the way to write the change."""


def check_declarations(service: type[StateMachine], in_force: type[StateMachine] | str | Path) -> None:
    """Check that `service` can follow the release in force, which is its class or the path of that release.

    The path is a zip file from `bft release --out` or from the directory `releases` of a cluster, or a folder that
    contains the package.  The release is executed, and has to contain a class with the same module and name.

    Raises DeclarationsDiffer if `service` declares the version in force differently: for example, if a field was
    renamed, or a value was added without `since`.  Raises ValueError if the path contains no such release.

    >>> from bft.kv import KeyValue
    >>> check_declarations(KeyValue, KeyValue)
    """
    version, declared = _declared_by(in_force, f"{service.__module__}:{service.__qualname__}")
    reasons = objections_to(service)
    if service.version < version:
        reasons.append(f"it has `version = {service.version}`: a change is undone with a new version")
    else:
        reasons += conflicts_between(declared, declarations_of(service, version), version)
    if reasons:
        raise DeclarationsDiffer(
            "\n".join([f"{service.__name__} cannot replace the release of version {version}:", *reasons])
        )


def _declared_by(in_force: type[StateMachine] | str | Path, name: str) -> tuple[int, Declarations]:
    if isinstance(in_force, type):
        return in_force.version, declarations_of(in_force, in_force.version)
    release = find_release(name, Path(in_force))
    if release is None or release.objection:
        raise ValueError(release.objection if release else f"{in_force} contains no release of {name}")
    with loaded(name, release) as code:
        return code.cls.version, declarations_of(code.cls, code.cls.version)
