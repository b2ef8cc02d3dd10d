"""An Import Linter contract that forbids import cycles between modules.

The built-in `acyclic_siblings` treats a subpackage as one unit. That does not suit the client:
some modules of `policy/` lie below its errors and requests, and others above them.
"""

from graphlib import CycleError, TopologicalSorter

from grimp import ImportGraph
from importlinter import Contract, ContractCheck, fields, output


class AcyclicModules(Contract):
    """No module of `package` imports itself through others; deferred and typing imports count."""

    package = fields.StringField()

    def check(self, graph: ImportGraph, verbose: bool) -> ContractCheck:  # noqa: ARG002, FBT001
        """Look for a cycle."""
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
        """Print the cycle, with each module before the one that it imports."""
        output.print_error(" -> ".join(check.metadata["cycle"]))
