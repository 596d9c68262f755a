"""A static check of field names that also covers the branches an evaluation would skip."""

from typing import Any

from swarmpy.gotemplate.errors import TemplateError
from swarmpy.gotemplate.evaluator import reject_missing
from swarmpy.gotemplate.nodes import ROOT_SLOT, Access, Conditional, Include, Node, Pipeline, Range, Tree


def check_fields(tree: Tree, schema: dict[str, Any]) -> None:
    """Raise TemplateError if the template names a field that `schema`, a sample of the data, lacks.

    None in the schema stands for a value of unknown shape, whose fields are not checked. Function results,
    loop elements, reassigned variables and the arguments of named templates are unknown too.
    """
    _Checker(tree, schema).block(tree.body, schema)


class _Checker:
    def __init__(self, tree: Tree, schema: dict[str, Any]) -> None:
        self._tree = tree
        self._variables: dict[int, Any] = {ROOT_SLOT: schema}

    def block(self, body: list[Node], dot: Any) -> None:
        for node in body:
            if isinstance(node, Pipeline):
                self._pipeline(node, dot)
            elif isinstance(node, Include):
                self._pipeline(node.argument, dot)
            elif isinstance(node, Conditional):
                for keyword, condition, branch in node.clauses:
                    value = self._pipeline(condition, dot)
                    self.block(branch, value if keyword == "with" else dot)
                self.block(node.otherwise, dot)
            elif isinstance(node, Range):
                self._pipeline(node.pipeline._replace(slots=[]), dot)
                self.block(node.body, None)
                self.block(node.otherwise, dot)

    def _pipeline(self, pipeline: Pipeline, dot: Any) -> Any:
        for command in pipeline.commands:
            values = [
                self._access(operand, dot, pipeline.offset) if isinstance(operand, Access) else None
                for operand in command
            ]
        self._variables.update(dict.fromkeys(pipeline.slots, values[0]))
        return values[0]

    def _access(self, access: Access, dot: Any, offset: int) -> Any:
        if isinstance(access.base, Pipeline):
            value = self._pipeline(access.base, dot)
        elif access.base is None:
            value = dot
        else:
            value = None if access.base in self._tree.reassigned else self._variables.get(access.base)
        try:
            for name in access.fields:
                if value is None:
                    break
                value = (
                    value[name] if isinstance(value, dict) and name in value else reject_missing(value, name)
                )
        except TemplateError as error:
            error.locate(self._tree.text, offset)
            raise
        return value
