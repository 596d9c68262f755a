"""Refuses a deployment that would take a variable from a service, or start a service without a password."""

from collections.abc import Callable, Collection, Iterable, Mapping

from swarmpy import compose
from swarmpy.cli.format.human import escape_control
from swarmpy.cli.format.output import warn
from swarmpy.cli.parser.definitions import CommandError, ParsedArgs
from swarmpy.client.api import Client
from swarmpy.compose.interpolation import unset_warning
from swarmpy.compose.passwords import unset_passwords
from swarmpy.compose.variables import LostVariable, lost_variables
from swarmpy.features.stacks.cli.handlers import list_stack_objects


def missing(
    client: Client,
    project: compose.Project,
    stack: compose.Stack,
    recorded: Collection[str] | None,
    parsed: ParsedArgs,
) -> dict[str, str]:
    """Return by name a line about each unset variable that the stack needs, unless --allow-unset names it."""
    if all(use.is_set for use in project.variables):
        return {}
    name = parsed.args[0]
    deployed = {item["Spec"]["Name"]: item["Spec"] for item in list_stack_objects(client, name, "/services")}
    lines = {
        key: f"{where}: variable {key} is not set, so a new service would start with an empty password"
        for key, where in unset_passwords(project, name, deployed).items()
    }
    for item in lost_variables(project, stack, name, deployed, recorded, builds=parsed.get_bool("build")):
        lines[item.name] = (
            f"{item.where}: variable {item.name} is not set, but {_users(item)} deployed with a value for it"
        )
    return {key: line for key, line in sorted(lines.items()) if key not in parsed.get_list("allow-unset")}


def other_warnings(warnings: Iterable[str], names: Iterable[str]) -> list[str]:
    """Drop the warnings that one of these variables will be empty, since the deployment is
    refused for them.
    """
    endings = tuple(map(unset_warning, names))
    return [warning for warning in warnings if not warning.endswith(endings)]


def check(unset: Mapping[str, str], others: Callable[[], list[str]], *, plan: bool) -> None:
    """Raise CommandError for the result of `missing`, unless it is empty. A `plan` only warns.

    `others` returns the further reasons why the stack would be refused.
    """
    if not unset:
        return
    lines = list(map(escape_control, unset.values()))
    flags = escape_control(" ".join(f"--allow-unset {name}" for name in unset))
    pronoun = "it" if len(unset) == 1 else "them"
    advice = f"Set {pronoun} in the environment or in .env. To deploy without {pronoun}, add {flags}."
    if not plan:
        raise CommandError("\n".join([*lines, advice, *others(), "Nothing was changed."]))
    warn("\n".join([*(f"Warning: {line}" for line in lines), f"The deployment would be refused. {advice}"]))


def _users(item: LostVariable) -> str:
    if len(item.services) == 1:
        return f"service {item.services[0]} was"
    return f"the services {', '.join(item.services)} were" if item.services else "the stack was"
