"""Finding what a release uses that its digest does not cover, by reading its source without executing it."""

import ast
from contextlib import suppress

from bft.config.release import Release
from bft.config.release_path import is_part_of_python, module_of, neighbours_of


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


def neighbouring_libraries(release: Release) -> list[str]:
    """Return the modules next to the release that its source imports."""
    if release.place is None:
        return []
    imported = {module_of(name) for name in _imported_names(_nodes_of(release))} - {release.name}
    neighbours = neighbours_of(release.place, among=imported)
    return sorted({module_of(each) for each in neighbours if not is_part_of_python(each)})


def dependency_warnings(release: Release) -> list[str]:
    """Return a line, with a remedy, for each way in which replicas with this release could still differ."""
    warnings = []
    if libraries := neighbouring_libraries(release):
        warnings.append(
            f"the service imports {', '.join(libraries[:3])}, which is next to its release and not covered by the "
            "digest; move that code into the service's package, or install it as a library"
        )
    return warnings
