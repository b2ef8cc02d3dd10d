"""An Import Linter contract that forbids import cycles between modules.

The built-in `acyclic_siblings` contract treats a subpackage as one unit. That is too strict for the
client, whose `policy/` subpackage has modules in both lower and higher layers.
"""

from graphlib import CycleError, TopologicalSorter

from grimp import ImportGraph
from importlinter import Contract, ContractCheck, fields, output


class AcyclicModules(Contract):
    """Forbids import cycles in `package`, including deferred and type-checking imports."""

    package = fields.StringField()

    def check(self, graph: ImportGraph, verbose: bool) -> ContractCheck:  # noqa: ARG002, FBT001
        """Search the package's import graph for a cycle."""
        modules = {str(self.package), *graph.find_descendants(str(self.package))}
        imports = {
            module: sorted(graph.find_modules_directly_imported_by(module) & modules)
            for module in sorted(modules)
        }
        try:
            TopologicalSorter(imports).prepare()
        except CycleError as error:
            return ContractCheck(kept=False, metadata={"cycle": error.args[1][::-1]})
        return ContractCheck(kept=True)

    def render_broken_contract(self, check: ContractCheck) -> None:
        """Print the import cycle."""
        output.print_error(" -> ".join(check.metadata["cycle"]))
