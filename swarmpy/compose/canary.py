"""`x-canary`: reading it, and converting it to the service label."""

from swarmpy.compose import readers
from swarmpy.compose.context import Context
from swarmpy.compose.document import Node
from swarmpy.compose.errors import ComposeError
from swarmpy.compose.readers import Section
from swarmpy.model.labels import canary

KEY = "x-canary"
OFF = "none"
_ADVICE = "a step such as 10% or 5%:2m, without a space after the colon"
MISPLACED = readers.misplaced(KEY, "move it up to the service, beside `image`")
"""Refuses the key in the sections where users may expect the key.

Skipping it there would roll a version out at once.
"""


def _step(node: Node, path: str, context: Context) -> str:
    if isinstance(node.value, dict):
        raise readers.wrong_type(node, path, _ADVICE)
    return readers.string(node, path, context)


def steps(node: Node, path: str, context: Context) -> str:
    """Read the steps, as one string or a list. The result is a string, so that a later file replaces them."""
    if isinstance(node.value, dict):
        raise readers.wrong_type(node, path, _ADVICE)
    text = ",".join(readers.sequence(_step, single=True)(node, path, context))
    if context.interpolate and text != OFF:
        try:
            canary.parse(text)
        except ValueError as error:
            raise ComposeError(node.where, f"invalid {path}: {error}") from None
    return text


def label(service: Section) -> dict[str, str]:
    """Return the label for `x-canary`. Raises ComposeError."""
    if (text := service.get(KEY)) is None:
        return {}
    where = service.at(KEY)
    deploy = service.get("deploy", {})
    if canary.LABEL in deploy.get("labels", {}):
        raise ComposeError(where, f"{KEY} and the label {canary.LABEL} are the same setting: keep one")
    if text == OFF:
        return {}
    if (mode := deploy.get("mode") or "replicated") != "replicated":
        raise ComposeError(where, f"{KEY} cannot be used with mode {mode}: remove it, or use mode replicated")
    return {canary.LABEL: text}
