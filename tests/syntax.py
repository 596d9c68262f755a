"""The syntax tree of a module, for the checks that read the source."""

import ast
from functools import lru_cache


@lru_cache(maxsize=1)
def nodes(source: str) -> list[ast.AST]:
    """Return all nodes, the module first. Successive checks of the same source share them."""
    return list(ast.walk(ast.parse(source)))
