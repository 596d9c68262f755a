"""The refusal of a deployment that would take a variable away from a running service."""

from __future__ import annotations

from collections.abc import Collection

from swarmpy.cli.format.human import escape_control
from swarmpy.cli.format.output import warn
from swarmpy.cli.parser.definitions import CommandError
from swarmpy.compose.variables import LostVariable


def check(lost: list[LostVariable], allowed: Collection[str], *, plan: bool) -> None:
    """Raise CommandError unless the loss of each variable is `allowed`. A `plan` only warns."""
    lost = [item for item in lost if item.name not in allowed]
    if not lost:
        return
    lines = [
        escape_control(
            f"{item.where}: variable {item.name} is not set, but {_users(item)} deployed with a value for it"
        )
        for item in lost
    ]
    flags = escape_control(" ".join(f"--allow-unset {item.name}" for item in lost))
    pronoun = "it" if len(lost) == 1 else "them"
    advice = f"Set {pronoun} in the environment or in .env. To deploy without {pronoun}, add {flags}."
    if not plan:
        raise CommandError("\n".join([*lines, advice, "Nothing was changed."]))
    warn("\n".join([*(f"Warning: {line}" for line in lines), f"The deployment would be refused. {advice}"]))


def _users(item: LostVariable) -> str:
    if len(item.services) == 1:
        return f"service {item.services[0]} was"
    return f"the services {', '.join(item.services)} were" if item.services else "the stack was"
