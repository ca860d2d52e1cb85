"""Finding what a release uses that its digest does not cover, by reading its source without executing it."""

import ast
from contextlib import suppress
from typing import Final

from bft.common.releases.release import Release
from bft.common.releases.search_path import is_loose_source, is_part_of_python, module_of, neighbours_of

ZONES_ADVICE: Final = "copy the rules into the release with `bft release --time-zone`, and use `bft.service.TimeZones`"
FIXED_ZONES: Final = frozenset({"UTC", "Etc/UTC"})
_ZONE_READERS: Final = (
    "zoneinfo.ZoneInfo",
    "zoneinfo.ZoneInfo.no_cache",
    "pytz.timezone",
    "dateutil.tz.gettz",
    "pendulum.timezone",
)
_LOCAL_ZONE_READERS: Final = (
    "time.localtime",
    "time.mktime",
    "datetime.date.fromtimestamp",
    "dateutil.tz.tzlocal",
    "tzlocal.get_localzone",
)
_ZONE_POSITIONS: Final = {"astimezone": 0, "fromtimestamp": 1}  # without that argument, they use the local zone
_IMPORTERS: Final = ("importlib.import_module", "__import__")
_COMPUTED: Final = "a computed name"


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


def _outside_sources(release: Release, nodes: list[ast.AST]) -> list[str]:
    """Return the modules that the source imports, and that are neither in the release nor installed libraries."""
    names = _imported_names(nodes) | _names_passed_to(_IMPORTERS, nodes)
    modules = {module_of(name) for name in names} - {release.name, ""}
    neighbours = [] if release.place is None else neighbours_of(release.place, among=modules)
    beside = {module_of(each) for each in neighbours if not is_part_of_python(each)}
    return sorted(beside.union(filter(is_loose_source, modules)))


def _machine_zones(nodes: list[ast.AST]) -> list[str]:
    """Return the time zones that the source asks the machine for."""
    zones = _names_passed_to(_ZONE_READERS, nodes) - FIXED_ZONES
    if _names_passed_to(_LOCAL_ZONE_READERS, nodes) or any(map(_omits_zone, nodes)):
        zones.add("its local zone")
    return sorted(zones)


def _omits_zone(node: ast.AST) -> bool:
    match node:
        case ast.Call(func=ast.Attribute(attr=method), args=arguments, keywords=[]):
            return len(arguments) == _ZONE_POSITIONS.get(method)
    return False


def _names_passed_to(functions: tuple[str, ...], nodes: list[ast.AST]) -> set[str]:
    """Return the first argument of each call of these functions.  One that is passed on may be called with any."""
    aliases = set(functions)
    for node in nodes:
        if isinstance(node, ast.Import | ast.ImportFrom):
            aliases.update(_aliases_of(functions, node))
    names = set()
    for node in nodes:
        match node:
            case ast.Call() if _dotted_name(node.func) in aliases:
                names.add(_first_argument(node))
            case ast.Call(args=[passed, *_]) | ast.Assign(value=passed) if _dotted_name(passed) in aliases:
                names.add(_COMPUTED)
    return names


def _first_argument(call: ast.Call) -> str:
    match [*call.args, *[keyword.value for keyword in call.keywords]]:
        case [ast.Constant(value=str(name)), *_]:
            return name
    return _COMPUTED


def _aliases_of(functions: tuple[str, ...], node: ast.Import | ast.ImportFrom) -> list[str]:
    """Return the names under which an import makes the functions available."""
    module = f"{node.module}." if isinstance(node, ast.ImportFrom) else ""
    names = []
    for alias in node.names:
        name = alias.name.removesuffix("*")
        imported = module + name
        local = alias.asname or name
        names += [local + each.removeprefix(imported) for each in functions if each.startswith(imported)]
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
    nodes = _nodes_of(release)
    if modules := _outside_sources(release, nodes):
        warnings.append(
            f"the service imports {', '.join(modules[:3])}, which is not part of its release, so an upgrade ignores "
            "edits to it and the replicas can diverge; put the service and that code into one package, or install it "
            "as a library"
        )
    if zones := _machine_zones(nodes):
        warnings.append(
            f"the service reads time zone rules from each machine (for {', '.join(zones[:3])}), so the replicas can "
            f"diverge; {ZONES_ADVICE}"
        )
    return warnings
