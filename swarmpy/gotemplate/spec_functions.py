"""The functions of templates in service specs, secrets and configs: the builtins and SwarmKit's `join`."""

from collections.abc import Iterator
from typing import Any

from swarmpy.gotemplate.builtin import BUILTINS
from swarmpy.gotemplate.errors import TemplateError
from swarmpy.gotemplate.evaluator import Functions
from swarmpy.gotemplate.printf import printf
from swarmpy.gotemplate.values import go_text


def _join(separator: Any, *parts: Any) -> Iterator[str]:
    """Implement `join SEPARATOR STRING...`. In --format, `join` takes a list and then the separator."""
    if not all(isinstance(value, str) for value in (separator, *parts)):
        raise TemplateError("join takes strings only")
    for position, part in enumerate(parts):
        yield separator + part if position else part


def _printf(layout: Any, *values: Any) -> Iterator[str]:
    """Implement `printf` for specs.

    Unlike Go's, a plain `%q` does not escape: a stored spec must always expand to the same values.
    """
    return printf(layout, values, plain_q=lambda value: f'"{go_text(value)}"')


SPEC_FUNCTIONS: Functions = {**BUILTINS, "join": _join, "printf": _printf}
