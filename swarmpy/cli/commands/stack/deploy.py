"""`swarmpy stack deploy` and `stack config`: load Compose files, pin images, and send the whole stack."""

from __future__ import annotations

import json
import os
import sys
from concurrent.futures import ThreadPoolExecutor
from typing import Any

from swarmpy import compose
from swarmpy.cli import image_registry
from swarmpy.cli.client import ApiError, Client
from swarmpy.cli.commands.service.spec import Spec, put, section
from swarmpy.cli.commands.stack.handlers import checked_name, members
from swarmpy.cli.commands.stack.progress import wait_for_services
from swarmpy.cli.format.human import printable
from swarmpy.cli.format.output import out, warn
from swarmpy.cli.parser.definitions import CommandError, Parsed

IMAGE_LABEL = "com.docker.stack.image"
LOOKUPS = 8
"""Images that are looked up in registries at the same time."""
TIMEOUT = 300.0
_VERBS = {"create": "Creating", "update": "Updating", "remove": "Removing"}
_SIGNS = {"create": "+", "update": "~", "remove": "-"}
Step = dict[str, Any]


def _load(parsed: Parsed) -> compose.Project:
    try:
        return compose.load(
            parsed.list("compose-file"),
            environ=os.environ,
            env_files=parsed.list("env-file"),
            profiles=parsed.list("profile"),
            interpolate=not parsed.on("skip-interpolation"),
        )
    except compose.ComposeError as error:
        raise CommandError(str(error)) from None


def config(parsed: Parsed) -> int:
    """Print the merged files. Needs no daemon."""
    project = _load(parsed)
    for warning in project.warnings:
        warn(f"Warning: {warning}")
    sys.stdout.buffer.write(project.dump().encode())  # YAML is UTF-8 in every locale
    return 0


def deploy(parsed: Parsed) -> int:
    """Deploy, or with --plan say what that would do."""
    name, resolve = checked_name(parsed.args[0]), parsed.text("resolve-image", "always")
    if resolve not in ("always", "changed", "never"):
        raise CommandError(f"invalid value {resolve!r} for --resolve-image: use always, changed or never")
    try:
        stack = compose.convert(_load(parsed), name)
    except compose.ComposeError as error:
        raise CommandError(str(error)) from None
    for warning in stack.warnings:
        warn(f"Warning: {warning}")
    client = Client(parsed.host, timeout=TIMEOUT)
    auth = _credentials(stack.services) if parsed.on("with-registry-auth") else {}
    deployed = {one["Spec"]["Name"]: one["Spec"] for one in members(client, name, "/services")}
    _pin_images(client.host, stack.services, deployed, auth, resolve)
    steps = _send(client, name, stack, auth, parsed)
    for step in steps:
        for warning in step["warnings"]:
            warn(f"Warning: {_where(stack, step)}{step['kind']} {step['name']}: {printable(warning)}")
    for left in sorted(deployed.keys() - {step["name"] for step in steps if step["kind"] == "service"}):
        warn(f"Warning: service {left} is no longer in the file and keeps running: --prune removes it")
    if parsed.on("plan"):
        _print_plan(steps)
        return 0
    _print_steps(steps)
    if not any(step["action"] != "keep" for step in steps):
        out(f"Stack {name} is up to date")
    if not parsed.on("detach"):
        services = [step for step in steps if step["kind"] == "service" and step["action"] != "remove"]
        unchanged = {step["id"] for step in services if step["action"] == "keep"}
        wait_for_services(
            client, [step["id"] for step in services], quiet=parsed.on("quiet"), unchanged=unchanged
        )
    return 0


def _send(
    client: Client, name: str, stack: compose.Stack, auth: dict[str, str], parsed: Parsed
) -> list[Step]:
    body = {
        "Networks": stack.networks,
        "Secrets": stack.secrets,
        "Configs": stack.configs,
        "Services": stack.services,
        "RegistryAuth": auth,
        "Prune": parsed.on("prune"),
    }
    query = {"plan": "true"} if parsed.on("plan") else None
    try:
        return list(client.call("POST", f"/swarmpy/v1/stacks/{name}/deploy", body, query=query)["steps"])
    except ApiError as error:
        if "kind" not in error.details:
            if error.status == 404:
                raise CommandError("the daemon is too old for 'swarmpy stack': upgrade it to 0.2.0") from None
            raise
        applied = [step for step in error.details["steps"] if step["action"] != "keep"]
        _print_steps(applied)
        unknown = applied or error.status == 503  # without a leader, the last write may still be committed
        outcome = "The stack may be partly deployed: deploy it again." if unknown else "Nothing was changed."
        raise CommandError(f"{_where(stack, error.details)}{printable(error.text)}\n{outcome}") from None


def _where(stack: compose.Stack, item: Step) -> str:
    location = stack.locations.get(f"{item['kind']}/{item['name']}")
    return f"{location}: " if location else ""


def _container(spec: Spec) -> Spec:
    return section(spec, "TaskTemplate.ContainerSpec")


def _credentials(services: list[Spec]) -> dict[str, str]:
    from swarmpy.cli.credentials import auth_header

    headers = {image: auth_header(image) for image in {_container(one)["Image"] for one in services}}
    return {one["Name"]: headers[_container(one)["Image"]] for one in services}


def _pin_images(
    host: str, services: list[Spec], deployed: dict[str, Spec], auth: dict[str, str], resolve: str
) -> None:
    """Give each service its image's digest and platforms. An image whose name has not changed keeps the
    deployed ones unless the registry says otherwise, so that a registry outage restarts nothing."""
    wanted: dict[tuple[str, str], list[Spec]] = {}
    for spec in services:
        image, old = _container(spec)["Image"], deployed.get(spec["Name"], {})
        unchanged = old.get("Labels", {}).get(IMAGE_LABEL) == image
        if unchanged:
            _pin(spec, _container(old)["Image"], section(old, "TaskTemplate.Placement").get("Platforms"))
        elif image_registry.is_reference(image):
            _pin(spec, image_registry.with_tag(image), None)
        if image_registry.is_reference(image) and (
            resolve == "always" or (resolve == "changed" and not unchanged)
        ):
            wanted.setdefault((image_registry.with_tag(image), auth.get(spec["Name"], "")), []).append(spec)
    with ThreadPoolExecutor(LOOKUPS) as pool:
        results = list(pool.map(lambda key: image_registry.look_up(Client(host), *key), wanted))
    for ((image, _), specs), found in zip(wanted.items(), results, strict=True):
        if found is None:
            warn(f"Warning: cannot look up {image} in its registry: tasks may fail on nodes that lack it")
            continue
        for spec in specs:
            _pin(spec, *found)


def _pin(spec: Spec, image: str, platforms: Any) -> None:
    _container(spec)["Image"] = image
    put(spec, "TaskTemplate.Placement.Platforms", platforms)


def _print_steps(steps: list[Step]) -> None:
    for step in steps:
        if step["action"] != "keep":
            known = f" (id: {step['id']})" if (step["kind"], step["action"]) == ("service", "update") else ""
            out(f"{_VERBS[step['action']]} {step['kind']} {step['name']}{known}")


def _print_plan(steps: list[Step]) -> None:
    changed = [step for step in steps if step["action"] != "keep"]
    for step in changed:
        restarts = ""
        if (step["kind"], step["action"]) == ("service", "update"):
            count = step["restarts"]
            restarts = f" (restarts {count or 'no'} {'task' if count == 1 else 'tasks'})"
        out(f"{_SIGNS[step['action']]} {step['kind']} {step['name']}{restarts}")
        for change in step["changes"]:
            out(printable(f"    {change['path']}: {_value(change['old'])} -> {_value(change['new'])}"))
    counts = ", ".join(f"{sum(step['action'] == one for step in changed)} to {one}" for one in _SIGNS)
    out(f"Plan: {counts}, {len(steps) - len(changed)} unchanged. Nothing was changed.")


def _value(value: Any) -> str:
    return "(none)" if value is None else json.dumps(value, ensure_ascii=False)
