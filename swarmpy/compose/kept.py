"""Decides how to read those values of a merged service that Compose and Docker read differently.

Each value is read as Compose does, unless the deployed service has exactly what Docker makes of that value.
"""

from collections.abc import Callable, Iterator
from functools import partial

from swarmpy.compose.command_lines import CommandLine
from swarmpy.compose.context import Context
from swarmpy.compose.errors import ComposeError
from swarmpy.compose.readers import Section
from swarmpy.compose.reading import Evidence, Json, container_of
from swarmpy.compose.scope import NAME_KEY
from swarmpy.compose.shortforms import published_range
from swarmpy.model.dotted import dig
from swarmpy.model.labels import lifecycle_hooks
from swarmpy.model.labels.engine_options import CGROUP
from swarmpy.model.syntax.grammar import normalize_capability

Decide = Callable[[str, Evidence | None], bool]
"""Given a key of the service, returns whether its value is still read as Docker does."""
_COMMANDS = {"command": "Args", "entrypoint": "Command"}
_HOOKS = {"post_start": lifecycle_hooks.POST_START, "pre_stop": lifecycle_hooks.PRE_STOP}


def settle(key: str, service: Section, context: Context) -> None:
    """Rewrite the keys of `service` in place, so that reading them as Compose does gives the service the
    values that it should get.
    """

    def keeps(field: str, evidence: Evidence | None) -> bool:
        name = context.service_name(key, service.get(NAME_KEY))
        return context.keeps(name, service.at(field), f"services.{key}.{field}", evidence)

    _settle_commands(service, keeps, context)
    _settle_hooks(service, keeps, context)
    _settle_ports(service, keeps)
    _settle_memory(service, keeps)
    _settle_isolation(service, keeps)
    _settle_env_files(service, keeps)


def _words(
    line: CommandLine,
    deployed: Callable[[Json], Iterator[list[str]]],
    keeps: Callable[[Evidence], bool],
    context: Context,
) -> list[str]:
    """Return the words of a command that the service gets. `deployed` yields the commands that a deployed
    spec has for the same key.
    """
    as_docker = line.as_docker()
    differs = bool(line.problem) or as_docker != line
    if as_docker is not None and differs and keeps(lambda spec: as_docker in deployed(spec)):
        return as_docker
    if line.problem:
        context.problems.add(ComposeError(line.where, f"{line.path}: {line.problem}"))
        return [line.text]
    return list(line)


def _command_of(field: str, spec: Json) -> Iterator[list[str]]:
    yield container_of(spec).get(field) or []


def _hooks_of(label: str, spec: Json) -> Iterator[list[str]]:
    for hook in lifecycle_hooks.hooks_of(container_of(spec).get("Labels") or {}, label):
        yield list(hook.command)


def _settle_commands(service: Section, keeps: Decide, context: Context) -> None:
    for key, field in _COMMANDS.items():
        if isinstance(service.get(key), CommandLine):
            service[key] = _words(service[key], partial(_command_of, field), partial(keeps, key), context)
    if service.get("entrypoint") == [] and keeps("entrypoint", _has_images_entrypoint):
        del service["entrypoint"]


def _has_images_entrypoint(spec: Json) -> bool:
    return not container_of(spec).get("Command")


def _settle_hooks(service: Section, keeps: Decide, context: Context) -> None:
    for key, label in _HOOKS.items():
        if key not in service:
            continue
        service[key] = [hook.clone() for hook in service[key]]
        for hook in service[key]:
            if isinstance(hook["command"], CommandLine):
                deployed = partial(_hooks_of, label)
                hook["command"] = _words(hook["command"], deployed, partial(keeps, key), context)


def _settle_ports(service: Section, keeps: Decide) -> None:
    """Decide about a range of published ports that leads to one target. Docker publishes every port of such a
    range, while Compose chooses from it.
    """

    def has_all(numbers: range, spec: Json) -> bool:
        return {*numbers} <= {port.get("PublishedPort") for port in dig(spec, "EndpointSpec.Ports") or ()}

    ports: list[Section | str] = []
    for port in service.get("ports", ()):
        numbers = published_range(port)
        if numbers and keeps("ports", partial(has_all, numbers)):
            ports += (Section(port.where, **{**port, "published": number}) for number in numbers)
        else:
            ports.append(port)
    if ports:
        service["ports"] = ports


def _settle_memory(service: Section, keeps: Decide) -> None:
    """Decide about `mem_reservation`. It is a soft limit to Compose, but in Docker's reading the scheduler
    reserves that memory.
    """
    amount = service.get("mem_reservation")

    def is_reserved(spec: Json) -> bool:
        return bool(dig(spec, "TaskTemplate.Resources.Reservations.MemoryBytes") == amount)

    if not amount or not keeps("mem_reservation", is_reserved):
        return
    section = service
    for key in ("deploy", "resources", "reservations"):
        section[key] = section.get(key, Section(service.at("mem_reservation"))).clone()
        section = section[key]
    section.setdefault("memory", service.pop("mem_reservation"))


def _settle_isolation(service: Section, keeps: Decide) -> None:
    """Decide about `cgroup` and `cap_drop`. Docker ignores `cgroup`. It also ignores the capabilities that
    `cap_drop` names if both `cap_add` and `cap_drop` have ALL.
    """

    def lacks_cgroup(spec: Json) -> bool:
        return CGROUP.label not in (container_of(spec).get("Labels") or {})

    def drops_nothing(spec: Json) -> bool:
        return not container_of(spec).get("CapabilityDrop")

    if service.get("cgroup") == "private" and keeps("cgroup", lacks_cgroup):
        del service["cgroup"]
    added, dropped = ({*map(normalize_capability, service.get(key, ()))} for key in ("cap_add", "cap_drop"))
    if "ALL" in added and dropped > {"ALL"} and keeps("cap_drop", drops_nothing):
        del service["cap_drop"]


def _settle_env_files(service: Section, keeps: Decide) -> None:
    """Decide about an env file that is named twice. Compose reads it only at its first position."""
    entries = service.get("env_file", ())
    distinct = {entry.get("path", id(entry)): entry for entry in entries}
    if len(distinct) < len(entries) and not keeps("env_file", None):
        service["env_file"] = list(distinct.values())
