"""The tree-walking evaluator, with limits on time and memory for untrusted templates."""

import sys
from collections.abc import Callable, Iterable, Mapping
from types import GeneratorType
from typing import Any

from swarmpy.gotemplate.errors import TemplateError
from swarmpy.gotemplate.nodes import (
    ROOT_SLOT,
    Access,
    Conditional,
    Constant,
    Function,
    Include,
    Jump,
    Node,
    Operand,
    Pipeline,
    Range,
    Tree,
)
from swarmpy.gotemplate.parser import MAX_DEPTH
from swarmpy.gotemplate.values import go_text, type_name

Functions = Mapping[str, Callable[..., Any]]
"""Template functions by name. One whose result can be far larger than its arguments must be a generator of
string pieces, so that the evaluator can stop it at the size limit."""
MissingField = Callable[[Any, str], Any]
"""Called with a value and a field name that it lacks. Returns a substitute or raises TemplateError."""

_INTERMEDIATE_FACTOR = 4


class Budget:
    """Limits on evaluation steps and output characters, which several templates can share.

    Function arguments and results together may be four times as large as the output limit.
    """

    def __init__(self, steps: int = sys.maxsize, output: int = sys.maxsize) -> None:
        self.max_steps = steps
        self.max_output = output
        self._steps = self._output = self._intermediate = 0

    def step(self, count: int = 1) -> None:
        """Count evaluation steps. Raises TemplateError."""
        self._steps += count
        if self._steps > self.max_steps:
            raise TemplateError(f"evaluation takes more than {self.max_steps} steps")

    def write(self, text: str) -> None:
        """Count output. Raises TemplateError."""
        self._output += len(text)
        if self._output > self.max_output:
            raise TemplateError(f"the result is larger than {self.max_output} characters")

    def process(self, value: Any) -> None:
        """Count a function's argument or result. Raises TemplateError."""
        if isinstance(value, str):
            self._intermediate += len(value)
        limit = self.max_output * _INTERMEDIATE_FACTOR
        if self._intermediate > limit:
            raise TemplateError(f"the intermediate values are larger than {limit} characters")


def reject_missing(value: Any, name: str) -> Any:
    """Raise TemplateError for a missing field, like Go's `missingkey=error`. This is the default."""
    if isinstance(value, dict):
        raise TemplateError(
            f"can't evaluate field {name}: the fields are {', '.join(sorted(value)) or 'none'}"
        )
    raise TemplateError(f"can't evaluate field {name} in type {type_name(value)}")


def render(
    tree: Tree,
    data: Any,
    functions: Functions,
    *,
    budget: Budget | None = None,
    missing: MissingField = reject_missing,
) -> str:
    """Evaluate a template with `data` as dot. Raises TemplateError."""
    evaluator = _Evaluator(tree, data, functions, budget or Budget(), missing)
    try:
        evaluator.run(tree.body, data)
    except TemplateError as error:
        error.locate(tree.text, evaluator.offset)
        raise
    return "".join(evaluator.output)


class _Evaluator:
    def __init__(
        self, tree: Tree, data: Any, functions: Functions, budget: Budget, missing: MissingField
    ) -> None:
        self.output: list[str] = []
        self.offset = 0
        """Where the current action starts."""
        self._definitions = tree.definitions
        self._variables = {ROOT_SLOT: data}
        self._functions = functions
        self._budget = budget
        self._missing = missing
        self._depth = 0

    def run(self, body: list[Node], dot: Any) -> Jump | None:
        """Evaluate a block. Returns the `break` or `continue` that ended it early."""
        if self._depth > 2 * MAX_DEPTH:  # reached only through `template`, which can recurse
            raise TemplateError(f"templates and blocks are nested more than {2 * MAX_DEPTH} deep")
        self._depth += 1
        self._budget.step()
        jump = None
        for node in body:
            if isinstance(node, str):
                self._write(node)
            elif isinstance(node, Pipeline):
                value = self._pipeline(node, dot)
                if not node.slots:
                    self._write(go_text(value))
            elif isinstance(node, Conditional):
                jump = self.run(*self._choose(node, dot))
            elif isinstance(node, Range):
                jump = self._range(node, dot)
            elif isinstance(node, Include):
                self._include(node, dot)
            else:
                jump = node
            if jump is not None:
                break
        self._depth -= 1
        return jump

    def _write(self, text: str) -> None:
        self._budget.step()
        self._budget.write(text)
        self.output.append(text)

    def _choose(self, node: Conditional, dot: Any) -> tuple[list[Node], Any]:
        """Return the branch to run and its dot."""
        for keyword, condition, body in node.clauses:
            if value := self._pipeline(condition, dot):
                return body, value if keyword == "with" else dot
        return node.otherwise, dot

    def _range(self, node: Range, dot: Any) -> Jump | None:
        value = self._pipeline(node.pipeline, dot)
        items: Iterable[tuple[Any, Any]]
        if isinstance(value, dict):
            self._budget.step(len(value))
            items = sorted(value.items())
        elif isinstance(value, list | tuple):
            items = enumerate(value)
        elif type(value) is int and len(node.pipeline.slots) < 2:
            value = max(value, 0)
            items = enumerate(range(value))
        elif value:
            raise TemplateError(f"range can't iterate over type {type_name(value)}")
        if not value:
            return self.run(node.otherwise, dot)
        for key, item in items:
            self._variables.update(zip(reversed(node.pipeline.slots), (item, key), strict=False))
            jump = self.run(node.body, item)
            if jump is not None and jump.keyword == "break":
                break
        return None

    def _include(self, node: Include, dot: Any) -> None:
        argument = self._pipeline(node.argument, dot)
        if node.name not in self._definitions:
            raise TemplateError(f"template {node.name!r} not defined")
        outer = self._variables
        self._variables = {ROOT_SLOT: argument}
        self.run(self._definitions[node.name], argument)
        self._variables = outer

    def _pipeline(self, pipeline: Pipeline, dot: Any) -> Any:
        self.offset = pipeline.offset
        piped: list[Operand] = []
        for head, *arguments in pipeline.commands:
            value = self._command(head, arguments + piped, dot)
            piped = [Constant(value)]
        for slot in pipeline.slots:
            self._variables[slot] = value
        return value

    def _command(self, head: Operand, arguments: list[Operand], dot: Any) -> Any:
        self._budget.step()
        if isinstance(head, Constant):
            return head.value
        if isinstance(head, Function):
            name = head.name
            function = self._functions[head.name]
        else:
            value = self._access(head, dot)
            if not callable(value):
                if arguments:
                    raise TemplateError("can't give argument to non-function")
                return value
            name = "a field"
            function = value
        values = []
        for argument in arguments:
            values.append(self._command(argument, [], dot))
            self._budget.process(values[-1])
            if name in ("and", "or") and bool(values[-1]) == (name == "or"):
                break  # short-circuit
        return self._call(name, function, values)

    def _access(self, access: Access, dot: Any) -> Any:
        if isinstance(access.base, Pipeline):
            value = self._pipeline(access.base, dot)
        else:  # a variable is unset if short-circuit evaluation skipped its declaration
            value = dot if access.base is None else self._variables.get(access.base)
        for name in access.fields:
            value = value[name] if isinstance(value, dict) and name in value else self._missing(value, name)
        return value

    def _call(self, name: str, function: Callable[..., Any], values: list[Any]) -> Any:
        try:
            result = function(*values)
            if not isinstance(result, GeneratorType):
                self._budget.process(result)
                return result
            pieces = []
            for piece in result:
                self._budget.step()
                self._budget.process(piece)
                pieces.append(piece)
            return "".join(pieces)
        except TemplateError:
            raise
        except TypeError, ValueError, OverflowError:
            # Python's message could quote a value.
            raise TemplateError(f"wrong arguments for {name}") from None
