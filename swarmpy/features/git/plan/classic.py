"""Adjusts a rewritten Dockerfile (dockerfile.py), so that the classic builder does what BuildKit would."""

import json
import re
from collections.abc import Sequence

from swarmpy.features.images.plan import instructions

_USER = re.compile(r"(?!(?:root|0)(?::|$))[\w.${}-]+(?::[\w.${}-]+)?", re.ASCII)
_EMPTY_STAGE = ("FROM scratch AS empty_0", "WORKDIR /empty")


def with_owned_workdirs(body: list[str], base_users: Sequence[str]) -> list[str]:
    """Return a rewritten body in which a directory that WORKDIR creates belongs to the current user.

    It does with BuildKit, while the classic builder gives it to root. A COPY of nothing creates it first,
    which needs no shell and leaves an existing directory as it is.
    """
    users = {f"base_{index}": user for index, user in enumerate(base_users)}
    stage = ""
    lines = []
    for line in body:
        keyword, _, rest = line.partition(" ")
        if keyword == "FROM":
            source, _, stage = rest.split()
            inherited = users.get(source, "")
            users[stage] = "" if "$" in inherited else inherited  # an ARG ends with its stage
        elif keyword == "USER":
            users[stage] = rest
        elif keyword == "WORKDIR" and _USER.fullmatch(users[stage]):
            owner = users[stage]
            if {":", "$"}.isdisjoint(owner):
                owner += ":0"  # COPY would need a group with the user's name
            lines.append(f"COPY --from=empty_0 --chown={owner} {json.dumps(['/empty', rest])}")
        lines.append(line)
    return body if lines == body else [*_EMPTY_STAGE, *lines]


def with_directory_target(line: str) -> str:
    """Return the line with a slash after the directory to which it may copy several files.

    The classic builder requires that. A wildcard with another target than `.` may be meant to rename a file.
    """
    if not line.startswith(("COPY ", "ADD ")):
        return line
    [instruction] = instructions.parse(line)
    *sources, target = instruction.paths or [""]
    has_wildcard = not set("*?[").isdisjoint("".join(sources))
    is_directory = len(sources) > 1 or (has_wildcard and target.rpartition("/")[2] == ".")
    if target.endswith("/") or not is_directory:
        return line
    return " ".join([instruction.keyword, *instruction.flags, json.dumps([*sources, f"{target}/"])])
