"""Parse the values of `--vary` into the combinations to measure."""

import math
import re
from collections.abc import Collection, Sequence
from difflib import get_close_matches
from itertools import product
from typing import Final

from bft.errors import ConfigurationError

_POINTS_MAX: Final = 1000


def combinations(texts: Sequence[str], names: Collection[str]) -> list[dict[str, str]]:
    """Return every combination of the values in texts such as `rate=500,1000`.  Raises ConfigurationError."""
    known = {name.replace("_", "-"): name for name in names} | {"n": "replicas"}
    varied: dict[str, list[str]] = {}
    for text in texts:
        written, _, rest = text.partition("=")
        name = known.get(written.replace("_", "-"))
        if name is None:
            close = get_close_matches(written, names)
            advice = f"did you mean {' or '.join(close)}?" if close else "see `bft bench run --help`"
            raise ConfigurationError(f'cannot vary "{written}": expected an option or a protocol setting; {advice}')
        values = _split(rest)
        if not all(values) or len(set(values)) < len(values):
            raise ConfigurationError(f'invalid --vary "{text}": expected distinct values, as in rate=500,1000')
        if name in varied:
            raise ConfigurationError(f"--vary {name} is given twice: list all its values in one option")
        varied[name] = values
    count = math.prod(map(len, varied.values()))
    if count > _POINTS_MAX:
        raise ConfigurationError(f"--vary allows at most {_POINTS_MAX} combinations, got {count}: use fewer values")
    return [dict(zip(varied, values, strict=True)) for values in product(*varied.values())]


def _split(text: str) -> list[str]:
    """Split at the commas, except those inside a behaviour's brackets or a network such as `ms=20,mbit=50`."""
    values: list[str] = []
    for part in text.split(","):
        last = values[-1] if values else ""
        if last.count("(") > last.count(")") or (part.startswith("mbit=") and re.fullmatch(r"ms=[^,]*", last)):
            values[-1] += f",{part}"
        else:
            values.append(part.strip())
    return values
