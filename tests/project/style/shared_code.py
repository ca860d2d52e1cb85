"""An import contract that keeps a shared package from collecting code that has only one user.  See pyproject.toml."""

from importlinter import Contract, ContractCheck, fields, output


class SharedCode(Contract):
    """At least two of the package's siblings use each of its modules, directly or through its other modules."""

    package = fields.StringField()

    def check(self, graph, verbose):
        package = str(self.package)
        modules = [name for name in graph.find_descendants(package) if not graph.find_children(name)]
        users = {module: _users(graph, module, package) for module in modules}
        unshared = {module: found for module, found in users.items() if len(found) < 2}
        return ContractCheck(kept=not unshared, metadata=unshared)

    def render_broken_contract(self, check):
        for module, users in sorted(check.metadata.items()):
            if users:
                output.print_error(f"{module} is used only by {', '.join(users)}: move it there")
            else:
                output.print_error(f"{module} is not used by any other folder: delete it")


def _users(graph, module: str, package: str) -> set[str]:
    """Return the siblings of `package` that import the module, or another module of the package that needs it."""
    inside = {package, *graph.find_descendants(package)}
    needing = {module} | (graph.find_downstream_modules(module) & inside)
    importers = {importer for name in needing for importer in graph.find_modules_that_directly_import(name)}
    parent = package.rpartition(".")[0]
    siblings = graph.find_children(parent) - {package}
    return {sibling for sibling in siblings if any(f"{name}.".startswith(f"{sibling}.") for name in importers)}
