"""The functions of --format templates: the builtins and those that the Docker CLI adds."""

from swarmpy.gotemplate.builtin import BUILTINS
from swarmpy.gotemplate.evaluator import Functions
from swarmpy.gotemplate.values import go_json, go_text

FORMAT_FUNCTIONS: Functions = {
    **BUILTINS,
    "json": go_json,
    "upper": lambda value: go_text(value).upper(),
    "lower": lambda value: go_text(value).lower(),
    "title": lambda value: go_text(value)[:1].upper() + go_text(value)[1:],
    "join": lambda items, separator="": str(separator).join(go_text(item) for item in items or ()),
    "split": lambda value, separator: go_text(value).split(separator),
    "truncate": lambda value, length: go_text(value)[:length],
}
HEADER_FUNCTIONS: Functions = {
    **FORMAT_FUNCTIONS,
    **dict.fromkeys(
        ("json", "upper", "lower", "title", "join", "len", "slice", "split", "truncate"),
        lambda title="", *_: title,
    ),
}
"""For the header row of a table, where these functions leave the column titles unchanged."""
