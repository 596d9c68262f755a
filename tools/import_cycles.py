"""An import-linter contract that forbids cycles between modules, including imports inside functions.

The built-in `acyclic_siblings` compares a package's children with each other, so it misses a cycle through
the package's own `__init__`.
"""

from graphlib import CycleError, TopologicalSorter

from grimp import ImportGraph
from importlinter import Contract, ContractCheck, output


class AcyclicModules(Contract):
    """Broken by any module that imports itself through other modules."""

    def check(self, graph: ImportGraph, verbose: bool) -> ContractCheck:
        """Look for one cycle."""
        importers = {name: graph.find_modules_that_directly_import(name) for name in sorted(graph.modules)}
        try:
            TopologicalSorter(importers).prepare()
        except CycleError as error:
            return ContractCheck(kept=False, metadata={"cycle": error.args[1]})
        return ContractCheck(kept=True)

    def render_broken_contract(self, check: ContractCheck) -> None:
        """Print the cycle, with each importer before the module that it imports."""
        output.print_error("\n-> ".join(check.metadata["cycle"]), bold=False)
