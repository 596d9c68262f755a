"""The template of a one-off task: its service's, with the command, and with nothing that attracts traffic."""

import json
from typing import Any

from swarmpy.model.commands import CreateOneOff
from swarmpy.model.errors import InvalidArgument
from swarmpy.model.labels import NAMESPACE_LABEL, ONE_OFF_LABEL
from swarmpy.model.limits import MAX_SPEC_BYTES
from swarmpy.model.network import fixed
from swarmpy.model.objects import Service
from swarmpy.model.specs import compact_json


def derive(service: Service, template: str, command: CreateOneOff) -> str:
    """Return the template (JSON) for `command`, given that of a replica. Raises InvalidArgument."""
    if command.entrypoint == () and not command.args:
        raise InvalidArgument("no command: without an entrypoint, name one after the service")
    _check(command)
    raw = json.loads(template)
    container = raw["ContainerSpec"]
    _set_command(container, command)
    container["Healthcheck"] = {"Test": ["NONE"]}
    container["Labels"] = _labels(service)
    if command.no_volumes:
        mounts = container.get("Mounts") or ()
        container["Mounts"] = [mount for mount in mounts if mount.get("Type") in ("bind", "tmpfs")]
    for network in raw.get("Networks") or ():
        network.pop("Aliases", None)
        fixed.remove(network)  # the replica has the address
    reservations = (raw.get("Resources") or {}).get("Reservations") or {}
    for name in ("NanoCPUs", "MemoryBytes"):  # a repair must be possible on a node that the service fills
        reservations.pop(name, None)
    raw["RestartPolicy"] = {"Condition": "none"}
    raw["LogDriver"] = {"Name": "none"}  # the output may be a whole database, or a console's secrets
    text = compact_json(raw)
    if len(text.encode()) > MAX_SPEC_BYTES:
        raise InvalidArgument(
            f"the command and the service's spec exceed {MAX_SPEC_BYTES} bytes: pass large data on "
            "standard input"
        )
    return text


def _check(command: CreateOneOff) -> None:
    words = (*command.args, *(command.entrypoint or ()), *command.env, command.user, command.workdir)
    if any("\0" in word for word in words):
        raise InvalidArgument("the command or an option contains a NUL byte, which no process can be given")
    if not all(entry.partition("=")[0] for entry in command.env):
        raise InvalidArgument("an environment variable has no name: use NAME=VALUE")
    if command.workdir and not command.workdir.startswith("/"):
        raise InvalidArgument("the working directory is relative: use an absolute path")
    if command.hold and command.no_volumes:
        raise InvalidArgument("--hold stops the service for its volumes, so it conflicts with --no-volumes")


def _set_command(container: dict[str, Any], command: CreateOneOff) -> None:
    container |= {"TTY": command.tty, "OpenStdin": command.stdin}
    if command.args:
        container["Args"] = command.args
    if command.entrypoint is not None:  # an empty one would select the image's
        container |= {"Command": (*command.entrypoint, *command.args), "Args": ()}
    if command.user:
        container["User"] = command.user
    if command.workdir:
        container["Dir"] = command.workdir
    env = {entry.partition("=")[0]: entry for entry in container.get("Env") or ()}
    for entry in command.env:
        name, equals, value = entry.partition("=")
        env[name] = name + equals + value.replace("{{", '{{"{{"}}')  # as in exec, it is no template
    container["Env"] = list(env.values())


def _labels(service: Service) -> dict[str, str]:
    """Keep only swarmpy's labels, because proxies such as Traefik find their backends by others."""
    own = service.view.task_template.container.labels
    labels = {key: value for key, value in own.items() if key.startswith("io.swarmpy.")}
    if stack := service.view.labels.get(NAMESPACE_LABEL):
        labels[NAMESPACE_LABEL] = stack
    return labels | {ONE_OFF_LABEL: ""}
