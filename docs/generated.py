"""The parts of the reference that come from the code.  `python -m docs.generated settings` prints a whole page."""

import inspect
import pkgutil
import re
import sys
from collections.abc import Iterable
from pathlib import Path
from typing import Final

import yaml

from bft.common.config import settings
from bft.kv import KeyValue
from bft.protocol.parameters import Parameters
from tests.helpers.status.exported_metrics import all_metrics

_DOCS: Final = Path(__file__).parent


def completed(text: str) -> str:
    """Return a page's text with its `<!-- generated: NAME -->` and `- OWNER: NAMES` lines replaced."""
    text = re.sub(r"^- `(bft[\w.]*)`: ([\w, ]+)$", lambda line: _api(line[1], line[2]), text, flags=re.MULTILINE)
    return re.sub(r"<!-- generated: (\S+) -->", lambda line: _part(line[1]), text)


def page(name: str) -> str:
    """Return a complete page of the reference, such as `settings`."""
    return completed((_DOCS / "reference" / f"{name}.md").read_text())


def _part(name: str) -> str:
    match name:
        case "metrics":
            return _table(("metric", "labels", "meaning"), ((f"`{metric}`", *rest) for metric, *rest in all_metrics()))
        case "alerts":
            return _alerts()
        case "service_options":
            options = inspect.signature(KeyValue).parameters
            meanings = _comments(inspect.getsource(KeyValue.__init__))
            rows = [
                (f"`{key}`", options[key].default, bounds, meanings[key])
                for key, bounds in KeyValue.limit_bounds.items()
            ]
            return _table(("key", "default", "values", "meaning"), rows)
        case "protocol" | "internal":
            return _parameters(name)
    return f"```\n{inspect.getdoc(pkgutil.resolve_name(name))}\n```"


def _table(heading: tuple[str, ...], rows: Iterable[Iterable[object]]) -> str:
    lines = [heading, ["---"] * len(heading), *rows]
    return "\n".join(f"| {' | '.join(map(str, line))} |" for line in lines)


def _comments(source: str) -> dict[str, str]:
    """Return the comment behind each annotated name."""
    return dict(re.findall(r"^ +(\w+): .*  # (.+)", source, re.MULTILINE))


def _parameters(table: str) -> str:
    meanings = _comments(inspect.getsource(Parameters))
    rows = []
    for key in settings._TABLES[table]:
        default = settings.value_of(Parameters(n=4), key)
        rows.append((f"`{key}`", default, settings.PROTOCOL.get(key, ""), meanings[settings._NAMES[key]]))
    return _table(("key", "default", "values", "meaning"), rows)


def _alerts() -> str:
    (group,) = yaml.safe_load((_DOCS.parent / "deploy/monitoring/alerts.yml").read_text())["groups"]
    rows = []
    for rule in group["rules"]:
        if "alert" in rule:
            summary = re.sub(r"\{\{ with .*?\{\{ end \}\}", "", rule["annotations"]["summary"])
            summary = re.sub(r"\{\{[^$]*\$(?:labels\.)?(\w+).*?\}\}", r"*\1*", summary)
            rows.append((f"`{rule['alert']}`", rule["labels"]["severity"], rule.get("for", ""), summary))
    return _table(("alert", "severity", "after", "message"), rows)


def _api(owner: str, names: str) -> str:
    if owner.startswith("bft.ops."):
        return f"\n### {owner}\n\n```{{eval-rst}}\n.. automodule:: {owner}\n   :members: {names}\n```\n"
    directives = "\n".join(_directive(f"{owner}.{name}") for name in names.split(", "))
    return f"\n```{{eval-rst}}\n{directives}\n```\n"


def _directive(name: str) -> str:
    value = pkgutil.resolve_name(name)
    if isinstance(value, type):
        kind = "exception" if issubclass(value, Exception) else "class"
        return f".. auto{kind}:: {name}\n   :members:"
    if isinstance(value, property):
        return f".. autoproperty:: {name}"
    if inspect.isfunction(value):
        kind = "method" if name.startswith("bft.Client.") else "function"
        return f".. auto{kind}:: {name}"
    return f".. autodata:: {name}"


if __name__ == "__main__":
    sys.stdout.write(page(sys.argv[1]))
