"""The syntax tree. Nodes are named tuples because importing dataclasses would slow the CLI's start.

The parser resolves each variable to a numbered slot, so evaluation needs no scopes.
"""

from typing import NamedTuple

ROOT_SLOT = 0
"""The slot of `$`."""


class Constant(NamedTuple):
    """A literal."""

    value: str | int | float | bool | None


class Function(NamedTuple):
    """A function name."""

    name: str


class Access(NamedTuple):
    """A chain of fields, possibly empty, on dot (None), a variable's slot or a parenthesized pipeline."""

    base: int | Pipeline | None
    fields: tuple[str, ...]


class Pipeline(NamedTuple):
    """Commands joined by `|`, each a list of operands, and the variables that receive the result."""

    commands: list[list[Operand]]
    slots: list[int]
    offset: int


class Conditional(NamedTuple):
    """`if` or `with`. Each clause is (keyword, condition, body); `else if` and `else with` add clauses."""

    clauses: list[tuple[str, Pipeline, list[Node]]]
    otherwise: list[Node]


class Range(NamedTuple):
    """A `range` loop."""

    pipeline: Pipeline
    body: list[Node]
    otherwise: list[Node]


class Jump(NamedTuple):
    """`break` or `continue`."""

    keyword: str


class Include(NamedTuple):
    """`template` or `block`: run a named template."""

    name: str
    argument: Pipeline


class Tree(NamedTuple):
    """A parsed template."""

    text: str
    body: list[Node]
    definitions: dict[str, list[Node]]
    reassigned: set[int]
    """The slots that are the target of an `=`."""


type Operand = Constant | Function | Access
type Node = str | Pipeline | Conditional | Range | Jump | Include
