"""Every refusal, price and limit in `bft.protocol.rules`, as lines of text."""

import re
from collections.abc import Iterator, Mapping
from enum import EnumType
from types import FunctionType

from msgspec.structs import asdict

from bft.protocol.rules import limits, messages, prices, refusals
from bft.protocol.rules.versions import OLDEST, RULES
from bft_crypto.certificates import CERTIFICATE_BYTES_MAX
from bft_crypto.names import NAME_LENGTH_MAX, OWNER
from bft_crypto.revocation import REVOCATIONS_BYTES_MAX
from tests.golden.promises import recorded_files

NAME = "rules.txt"
# Versions 1 and 2 are retired.  These names only told them apart from the later versions, whose recordings pin the
# effects.
_RETIRED_NAMES = {
    *("binds_release", "checks_python_values", "counts_framework_frames", "encodes_in_one_pass", "fixes_arithmetic"),
    *("events_with_previous_max", "has_calendar", "has_cutoffs", "has_user_roles", "has_users", "keeps_retries_apart"),
    *("message_of", "reads_tables", "records_queries", "records_release_in_force", "refuses_inherited_keys"),
    *("sets_rows_aside", "suspends_operations", "timer_events_factor", "undoes_inner_operations"),
    *("free_check", "scalar_walk", "FREE_JSON_BYTES_MIN"),
    "TypedRefusal.RESULT_MISMATCH",  # only the SDK of 0.1 raised it, so it is in no result
}


def lines() -> Iterator[str]:
    for version, rules in RULES.items():
        usual = asdict(rules.prices)
        differing = {name: price for name, price in asdict(rules.own_service_prices).items() if price != usual[name]}
        yield from _lines(f"version {version}:", asdict(rules) | {"prices": usual, "own_service_prices": differing})
    for module in (prices, limits, refusals, messages):
        constants = {name: value for name, value in vars(module).items() if name[0].isupper()}
        for name, value in constants.items():
            if isinstance(value, EnumType) and value.__module__ == module.__name__:
                yield from [f"{name}.{kind.name} = {kind.code}: {kind.template!a}" for kind in value]  # type: ignore[var-annotated]
            elif isinstance(value, int | str | bytes | tuple | Mapping):
                yield from _lines(name, value)
    # Results depend on these too, but `bft_crypto` cannot import them from `bft`.
    yield from _lines("CERTIFICATE_BYTES_MAX", CERTIFICATE_BYTES_MAX)
    yield from _lines("REVOCATIONS_BYTES_MAX", REVOCATIONS_BYTES_MAX)
    yield from _lines("NAME_LENGTH_MAX", NAME_LENGTH_MAX)
    yield from _lines("OWNER", OWNER)


def is_retired(line: str) -> bool:
    """Return whether a recorded line is about a retired version of execution."""
    subject, _, _ = line.partition(" = ")
    version = re.match(r"version (\d+):", subject)
    return subject.split()[-1] in _RETIRED_NAMES or (version is not None and int(version[1]) < OLDEST)


def unrecorded() -> list[str]:
    recorded = set(recorded_files(NAME)[-1].read_text().splitlines())
    return [line for line in lines() if line not in recorded]


def _lines(name: str, value: object) -> Iterator[str]:
    if isinstance(value, Mapping):
        for key, item in value.items():
            yield from _lines(f"{name} {key}", item)
    elif isinstance(value, frozenset):
        yield f"{name} = {sorted(value)}"
    elif isinstance(value, FunctionType):
        yield f"{name} = {value.__name__}"
    else:
        yield f"{name} = {value!a}"
