"""Finding what a release uses that its digest does not cover, by reading its source without executing it."""

import ast
from contextlib import suppress
from typing import Final

from bft.releases.release import Release
from bft.releases.search_path import is_part_of_python, module_of, neighbours_of

ZONES_ADVICE: Final = "copy the rules into the release with `bft release --time-zone`, and use `bft.service.TimeZones`"
FIXED_ZONES: Final = frozenset({"UTC", "Etc/UTC"})
_ZONE_READERS: Final = ("zoneinfo.ZoneInfo", "zoneinfo.ZoneInfo.no_cache", "pytz.timezone", "dateutil.tz.gettz")


def _nodes_of(release: Release) -> list[ast.AST]:
    nodes: list[ast.AST] = []
    for path, content in release.paths.items():
        if path.endswith(".py"):
            with suppress(SyntaxError, ValueError, RecursionError, MemoryError):  # Python cannot import it either
                nodes += ast.walk(ast.parse(content))
    return nodes


def _imported_names(nodes: list[ast.AST]) -> set[str]:
    """Return the full names of everything that the absolute imports name."""
    names: set[str] = set()
    for node in nodes:
        if isinstance(node, ast.Import):
            names.update([alias.name for alias in node.names])
        elif isinstance(node, ast.ImportFrom) and not node.level:
            names.update([f"{node.module}.{alias.name}" for alias in node.names])
    return names


def imported_modules(release: Release) -> set[str]:
    """Return the other top-level modules that the release's source imports."""
    return {module_of(name) for name in _imported_names(_nodes_of(release))} - {release.name}


def neighbouring_libraries(release: Release) -> list[str]:
    """Return the modules next to the release that its source imports."""
    if release.place is None:
        return []
    neighbours = neighbours_of(release.place, among=imported_modules(release))
    return sorted({module_of(each) for each in neighbours if not is_part_of_python(each)})


def _machine_zones(nodes: list[ast.AST]) -> list[str]:
    """Return the time zones that the source asks the machine for."""
    readers = set(_ZONE_READERS)
    for node in nodes:
        if isinstance(node, ast.Import | ast.ImportFrom):
            readers.update(_readers_imported_by(node))
    zones = set()
    for node in nodes:
        if isinstance(node, ast.Call) and _dotted_name(node.func) in readers:
            match [*node.args, *[keyword.value for keyword in node.keywords]]:
                case [ast.Constant(value=str(name))]:
                    zones.add(name)
                case _:
                    zones.add("a computed name")
    return sorted(zones - FIXED_ZONES)


def _readers_imported_by(node: ast.Import | ast.ImportFrom) -> list[str]:
    """Return the names under which an import makes the `_ZONE_READERS` available."""
    module = f"{node.module}." if isinstance(node, ast.ImportFrom) else ""
    names = []
    for alias in node.names:
        imported = module + alias.name
        local = alias.asname or alias.name
        names += [local + each.removeprefix(imported) for each in _ZONE_READERS if each.startswith(imported)]
    return names


def _dotted_name(node: ast.expr) -> str:
    attributes = ""
    while isinstance(node, ast.Attribute):
        attributes = f".{node.attr}{attributes}"
        node = node.value
    return node.id + attributes if isinstance(node, ast.Name) else ""


def dependency_warnings(release: Release) -> list[str]:
    """Return a line, with a remedy, for each way in which replicas with this release could still differ."""
    warnings = []
    if libraries := neighbouring_libraries(release):
        warnings.append(
            f"the service imports {', '.join(libraries[:3])}, which is next to its release and not covered by the "
            "digest; move that code into the service's package, or install it as a library"
        )
    if zones := _machine_zones(_nodes_of(release)):
        warnings.append(
            f"the service reads time zone rules from each machine (for {', '.join(zones[:3])}), so the replicas can "
            f"diverge; {ZONES_ADVICE}"
        )
    return warnings
