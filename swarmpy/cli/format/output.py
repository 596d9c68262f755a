"""Output of list and inspect commands: tables, JSON and --format templates.

Commands print through this module. Only `echo_verbatim` lets control characters reach the terminal.
"""

import json
import sys
from collections.abc import Callable, Iterable
from typing import Any

from swarmpy.cli.format.human import escape_control, escape_message
from swarmpy.client.errors import CommandError
lazy from swarmpy.cli.format.template import Template
lazy from swarmpy.gotemplate.values import go_json

PADDING = 3
MIN_COLUMN_WIDTH = 10


def echo(text: str) -> None:
    """Print a message to stdout, escaping control characters other than tabs and line feeds."""
    echo_verbatim(escape_message(text))


def echo_lines(lines: Iterable[str]) -> None:
    """Print a report to stdout. Line feeds are escaped too, so that a value cannot pose as another line."""
    for line in lines:
        echo_verbatim(escape_control(line))


def echo_verbatim(text: str) -> None:
    """Print JSON or the output of a --format template to stdout, unchanged."""
    sys.stdout.write(text + "\n")


def warn(text: str) -> None:
    """Print a message to stderr, escaped as by `echo`."""
    sys.stdout.flush()
    sys.stderr.write(escape_message(text) + "\n")
    sys.stderr.flush()


def print_warnings(reply: dict[str, Any] | None) -> None:
    """Print the `Warnings` of an API reply, which may have no body."""
    for warning in (reply or {}).get("Warnings") or []:
        warn(escape_control(f"Warning: {warning}"))


def align_columns(
    rows: Iterable[list[str]], *, min_width: int = MIN_COLUMN_WIDTH, padding: int = PADDING
) -> list[str]:
    """Escape cells and align them into lines. The last cell of a row is not padded."""
    table = [[escape_control(cell).replace("\t", "\\t") for cell in row] for row in rows]
    return _pad_cells(table, min_width, padding)


def _pad_cells(
    table: list[list[str]], min_width: int = MIN_COLUMN_WIDTH, padding: int = PADDING
) -> list[str]:
    widths: list[int] = []
    for row in table:
        for index, cell in enumerate(row[:-1]):
            if index == len(widths):
                widths.append(min_width)
            widths[index] = max(widths[index], len(cell) + padding)
    return [
        "".join(cell.ljust(widths[column]) for column, cell in enumerate(row[:-1])) + row[-1] for row in table
    ]


def print_list(
    rows: list[dict[str, Any]],
    headers: dict[str, Any],
    default_columns: tuple[str, ...],
    *,
    format_: str,
    quiet: bool,
) -> None:
    """Print the rows of a list command.

    `rows` hold the fields available to --format; fields that take an argument are functions. `headers` maps
    fields to column titles. As in Docker, a custom format overrides --quiet.
    """
    if format_ in ("", "table"):
        if quiet:
            for row in rows:
                echo(str(row["ID"]))
            return
        lines = [[headers[field] for field in default_columns]]
        lines += [[str(row[field]) for field in default_columns] for row in rows]
        for line in align_columns(lines):
            echo(line)
        return
    # Sort fields as Docker does and drop those that only the default table uses.
    rows = [{key: row[key] for key in sorted(row) if not key.startswith("_")} for row in rows]
    if format_ == "json":
        for row in rows:
            # Go's JSON encoder escapes these characters for HTML safety.
            text = go_json(row)
            for char in "<>&":
                text = text.replace(char, f"\\u{ord(char):04x}")
            echo_verbatim(text)
        return
    table = format_.startswith("table ")
    text = format_[len("table ") :] if table else format_
    template = Template(text.replace("\\t", "\t").replace("\\n", "\n"))
    rendered = [template.render(row, strict=True) for row in rows]
    if not table:
        for line in rendered:
            echo_verbatim(line)
        return
    header = template.render(headers, strict=True, header=True)
    for line in _pad_cells([row_text.split("\t") for row_text in [header, *rendered]]):
        echo_verbatim(line)


def print_inspect(
    references: list[str],
    fetch: Callable[[str], Any],
    format_: str,
    pretty: Callable[[Any], str] | None = None,
) -> int:
    """Fetch objects and print them as a JSON array, with a template, or with `pretty`.

    Continues after failures, reports them on stderr at the end, and returns the exit code.
    """
    objects: list[Any] = []
    failures: list[str] = []
    for reference in references:
        try:
            objects.append(fetch(reference))
        except CommandError as error:
            failures.append(error.message)
    if pretty is not None:
        for item in objects:
            sys.stdout.write(escape_message(pretty(item)))
    elif format_ in ("", "json"):
        layout: dict[str, Any] = {"indent": 4} if not format_ else {"separators": (",", ":")}
        echo_verbatim(json.dumps(objects, ensure_ascii=False, **layout))
    else:
        template = Template(format_)
        for item in objects:
            echo_verbatim(template.render(item))
    for failure in failures:
        warn(failure)
    return 1 if failures else 0


def remove_each(references: list[str], remove: Callable[[str], object]) -> int:
    """Remove objects and print their references, continuing after failures. Returns the exit code."""
    failures: list[str] = []
    for reference in references:
        try:
            remove(reference)
            echo(reference)
        except CommandError as error:
            failures.append(error.message)
    for failure in failures:
        warn(failure)
    return 1 if failures else 0
