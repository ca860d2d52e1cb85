"""Finding what a release uses that its digest does not cover, by reading its source without executing it."""

import ast
from contextlib import suppress

from bft.releases.release import Release
from bft.releases.search_path import is_part_of_python, module_of, neighbours_of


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
