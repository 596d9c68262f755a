"""The refusal of a deployment that would take a variable away from a running service."""

from collections.abc import Iterable

from swarmpy.cli.format.human import escape_control
from swarmpy.cli.format.output import warn
from swarmpy.cli.parser.definitions import CommandError
from swarmpy.compose.interpolation import unset_warning
from swarmpy.compose.variables import LostVariable


def other_warnings(warnings: Iterable[str], lost: list[LostVariable]) -> list[str]:
    """Leave out the warnings that say a `lost` variable is empty, which the refusal contradicts."""
    endings = tuple(unset_warning(item.name) for item in lost)
    return [warning for warning in warnings if not warning.endswith(endings)]


def check(lost: list[LostVariable], *, plan: bool) -> None:
    """Raise CommandError if any variable is `lost`. A `plan` only warns."""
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
