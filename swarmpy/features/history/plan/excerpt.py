"""Shortens the end of a task's output to the few lines that a timeline entry has room for."""

import re
from collections.abc import Iterable
from itertools import groupby

LINES = 5
LINES_READ = 50
MIN_FOLDED = 3
_COLOR = re.compile(r"\x1b\[[0-9;]*m")


def excerpt(output: Iterable[str]) -> list[str]:
    """Return the last lines that have text, without colours.

    Most languages indent a stack trace but not its message. If the output is too long, an indented block is
    therefore folded into its last line, which leaves room for the message.
    """
    plain = (_COLOR.sub("", line).rstrip() for line in output)
    lines = [line for line in plain if line]
    if len(lines) <= LINES:
        return lines
    shown: list[str] = []
    for is_indented, group in groupby(lines, key=lambda line: line[0].isspace()):
        block = list(group)
        if is_indented and shown and len(block) >= MIN_FOLDED:
            shown.append(f"  … {block[-1].lstrip()}")
        else:
            shown += block
    return shown[-LINES:]
