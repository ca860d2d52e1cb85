"""The texts that programs match: the reasons in a REFUSAL frame, and the errors of the etcd gateway."""

import ast
import pkgutil
from collections.abc import Iterator
from importlib import import_module
from pathlib import Path
from typing import Final

from bft.client import NotAuthorised
from bft.errors import ApplicationError, NoQuorum, Overloaded, Timeout
from bft.gateways import etcd
from bft.gateways.etcd import errors
from bft.gateways.etcd.errors import GrpcStatus, Refused, refusal_of
from bft.protocol.rejections import Rejection
from tests.golden.promises import Promises

#: The members of `Rejection` that a replica sends in a REFUSAL frame.  The others are only counted.
REFUSAL_REASONS: Final = (
    *("OVERLOADED", "DISK_FULL", "NO_SESSION", "UPGRADE_REFUSED", "OUTSIDE_WINDOW", "CONFLICTING"),
    *("REVOKED", "ADMISSION_UNKNOWN", "CLIENT_CONNECTIONS", "ALL_CONNECTIONS"),
    *("NO_RIGHT", "NO_JOURNAL_RIGHT", "OTHER_MEMBER"),
)
# Codes of the key-value service's refusals that the gateway translates, and one that it does not know.
_SERVICE_CODES: Final = (
    *("bad_value", "too_much_work", "result_too_large", "compacted", "future_revision", "no_key", "no_space"),
    *("disk_full", "quota_exceeded", "no_lease", "lease_exists", "permission_denied", "importing", "history_full"),
    "another_code",
)
# These are advice for people, which etcd does not have: only their gRPC codes are promised.
_OWN_WORDING: Final = {"NO_DEFRAGMENTATION", "ONLY_NOSPACE"}
# How the errors of etcd and of gRPC begin.
_PREFIXES: Final = ("etcdserver: ", "mvcc: ", "grpc: ")
_ANY: Final = "{}"  # stands for a part of a text that varies


def texts() -> Promises:
    promises = {}
    for name in REFUSAL_REASONS:
        if name in Rejection.__members__:
            promises[f"REFUSAL {name}"] = [f"text {Rejection[name].value!r}"]
    return promises | _named_etcd_errors() | _translated_errors() | _other_etcd_errors()


def _facts(refused: Refused) -> list[str]:
    return [_code(refused.status), f"text {refused.text!r}"]


def _code(status: GrpcStatus) -> str:
    return f"gRPC code {status.value}"


def _named_etcd_errors() -> Promises:
    promises = {}
    for name, value in vars(errors).items():
        if isinstance(value, Refused):
            promises[f"etcd {name}"] = [_code(value.status)] if name in _OWN_WORDING else _facts(value)
    return promises


def _translated_errors() -> Promises:
    """The answer to an etcd client after each error of the SDK."""
    promises = {}
    for code in _SERVICE_CODES:
        promises[f"etcd after the refusal {code}"] = _facts(refusal_of(ApplicationError(code, _ANY)))
    promises["etcd after Overloaded"] = _facts(refusal_of(Overloaded(_ANY)))
    for error in (NotAuthorised(_ANY), NoQuorum(_ANY), Timeout(_ANY, ambiguous=True)):
        promises[f"etcd after {type(error).__name__}"] = [_code(refusal_of(error).status)]
    return promises


def _other_etcd_errors() -> Promises:
    """The texts of etcd and gRPC outside the module `errors`, with each gRPC code that is written beside them."""
    found: dict[str, set[str]] = {}
    for each in pkgutil.iter_modules(etcd.__path__, f"{etcd.__name__}."):
        module = import_module(each.name)
        if module is errors:
            continue
        for value in vars(module).values():
            if isinstance(value, Refused) and value.text.startswith(_PREFIXES) and value not in vars(errors).values():
                found.setdefault(value.text, set()).add(_code(value.status))
        for text, usage in _literals(ast.parse(Path(str(module.__file__)).read_text())):
            if text.startswith(_PREFIXES):
                found.setdefault(text, set()).add(usage)
    return {f"etcd {text!r}": sorted(usages) for text, usages in sorted(found.items())}


def _literals(node: ast.AST, usage: str = "text") -> Iterator[tuple[str, str]]:
    """Each string in the source, with its usage: the code if it stands in `Refused(GrpcStatus.X, ...)`."""
    match node:
        case ast.Constant(value=str(text)):
            yield text, usage
        case ast.JoinedStr(values=parts):
            yield "".join(str(part.value) if isinstance(part, ast.Constant) else _ANY for part in parts), usage
        case ast.Call(func=ast.Name("Refused"), args=[ast.Attribute(ast.Name("GrpcStatus"), status), text_node]):
            yield from _literals(text_node, _code(GrpcStatus[status]))
        case _:
            for child in ast.iter_child_nodes(node):
                yield from _literals(child)
