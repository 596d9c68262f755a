"""Finds the expressions that CONTRIBUTING.md asks to be written as plain statements."""

import ast
from collections.abc import Iterator

from tests import syntax

PREDICATES = ("all", "any", "bool", "isinstance", "startswith", "endswith")
LEAVES = (ast.Name, ast.Constant, ast.expr_context)
"""Most nodes are of these types, which contain no expression."""


def violations(source: str) -> Iterator[tuple[int, str]]:
    """Yield the line of each such expression in a module, and what to write instead."""
    for parent in syntax.nodes(source):
        if isinstance(parent, LEAVES):
            continue
        for node in ast.iter_child_nodes(parent):
            if isinstance(node, ast.IfExp):
                complaint = _check_conditional(node, parent)
            elif isinstance(node, ast.NamedExpr):
                complaint = _check_walrus(node, parent)
            elif isinstance(node, ast.BinOp | ast.Subscript):
                complaint = _check_operands(node)
            else:
                continue
            if complaint:
                yield node.lineno, complaint
        if isinstance(parent, ast.If | ast.While) and _rebinds(parent.test):
            yield parent.lineno, "reads a name and then rebinds it with a walrus: use two statements"


def _check_conditional(node: ast.IfExp, parent: ast.AST) -> str:
    inner = [one for one in ast.walk(node) if one is not node]
    if any(isinstance(one, ast.IfExp) for one in inner):
        return "nests conditional expressions: use an if statement"
    if any(isinstance(one, ast.NamedExpr) for one in inner):
        return "has a walrus in a conditional expression: assign the name first"
    if node is getattr(parent, "iter", None):
        return "loops over a conditional expression: use a guard, or name it"
    if node is getattr(parent, "test", None):
        return "tests a conditional expression: name it"
    if node is getattr(parent, "func", None) or isinstance(parent, ast.Attribute):
        return "calls or dereferences a conditional expression: name it"
    return ""


def _check_walrus(node: ast.NamedExpr, parent: ast.AST) -> str:
    is_tested = node is getattr(parent, "test", None) or node in getattr(parent, "ifs", ())
    if is_tested or isinstance(parent, ast.Compare | ast.BoolOp | ast.UnaryOp | ast.Attribute):
        return ""
    return "buries a walrus in an expression: assign the name first"


def _check_operands(node: ast.BinOp | ast.Subscript) -> str:
    if isinstance(node, ast.Subscript):
        return "indexes by a condition: use an if" if _is_condition(node.slice) else ""
    if _is_condition(node.left) or _is_condition(node.right):
        return "uses a condition as a number: use an if"
    return ""


def _is_condition(node: ast.expr) -> bool:
    """Return whether the syntax alone shows that the expression is a bool."""
    match node:
        case ast.Compare() | ast.UnaryOp(op=ast.Not()):
            return True
        case ast.BoolOp(values=values):
            return _is_condition(values[-1])
        case ast.Call(func=ast.Name(id=name) | ast.Attribute(attr=name)):
            return name in PREDICATES or name.lstrip("_").startswith(("is_", "has_"))
        case ast.Name(id=name) | ast.Attribute(attr=name):
            return name.lstrip("_").startswith("is_")
    return False


def _rebinds(test: ast.expr) -> bool:
    """Return whether a condition assigns to a name that it has already read."""
    read = set()

    def visit(node: ast.AST) -> bool:
        if isinstance(node, ast.NamedExpr):
            return visit(node.value) or node.target.id in read
        if isinstance(node, ast.Name):
            read.add(node.id)
        if hasattr(node, "generators"):  # a comprehension is not evaluated in the order of its text
            return False
        return any(map(visit, ast.iter_child_nodes(node)))

    return visit(test)
