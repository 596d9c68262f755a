"""`swarmpy stack deploy` and `stack config`: load Compose files, pin images, and send the whole stack."""

from __future__ import annotations

import json
import os
import sys
from collections.abc import Collection
from concurrent.futures import ThreadPoolExecutor
from typing import Any

from swarmpy import compose
from swarmpy.cli.commands.service import image_registry
from swarmpy.cli.commands.service.port_conflicts import (
    publishes_ports,
    read_conflicts,
    warn_of_late_conflicts,
)
from swarmpy.cli.commands.service.rollout import wait_for_services
from swarmpy.cli.commands.service.spec import Spec, ensure_section, set_field
from swarmpy.cli.commands.stack import built_images
from swarmpy.cli.commands.stack.handlers import list_stack_objects, validate_stack_name
from swarmpy.cli.format.human import escape_control
from swarmpy.cli.format.output import echo, warn
from swarmpy.cli.parser.definitions import CommandError, ParsedArgs
from swarmpy.client.api import ApiError, Client

IMAGE_LABEL = "com.docker.stack.image"
PUSHED_LABEL_PATH = f"TaskTemplate.ContainerSpec.Labels[{built_images.PUSHED_LABEL}"
"""Left out of plans: the label follows the image, and an image that is only planned is not pushed yet."""
MAX_CONCURRENT_LOOKUPS = 8
"""Maximum number of concurrent registry lookups."""
DEPLOY_TIMEOUT = 300.0
_ACTION_LABELS = {"create": "Creating", "update": "Updating", "remove": "Removing"}
_ACTION_SYMBOLS = {"create": "+", "update": "~", "remove": "-"}
Step = dict[str, Any]


def _load_project(parsed: ParsedArgs) -> compose.Project:
    try:
        return compose.load(
            parsed.get_list("compose-file"),
            environ=os.environ,
            env_files=parsed.get_list("env-file"),
            profiles=parsed.get_list("profile"),
            interpolate=not parsed.get_bool("skip-interpolation"),
        )
    except compose.ComposeError as error:
        raise CommandError(str(error)) from None


def config(parsed: ParsedArgs) -> int:
    """Print the merged files. Needs no daemon."""
    project = _load_project(parsed)
    for warning in project.warnings:
        warn(f"Warning: {warning}")
    sys.stdout.buffer.write(project.dump().encode())  # YAML is UTF-8 in every locale
    return 0


def deploy(parsed: ParsedArgs) -> int:
    """Deploy a stack, or with --plan print the changes without applying them."""
    name, resolve = validate_stack_name(parsed.args[0]), parsed.get_str("resolve-image", "always")
    if resolve not in ("always", "changed", "never"):
        raise CommandError(f"invalid value {resolve!r} for --resolve-image: use always, changed or never")
    project = _load_project(parsed)
    try:
        stack = compose.convert(project, name)
    except compose.ComposeError as error:
        raise CommandError(str(error)) from None
    for warning in stack.warnings:
        warn(f"Warning: {warning}")
    client = Client(parsed.host, timeout=DEPLOY_TIMEOUT)
    auth = _registry_auth(stack.services) if parsed.get_bool("with-registry-auth") else {}
    built = _build(client, project, name, parsed)
    existing = list_stack_objects(client, name, "/services")
    deployed = {item["Spec"]["Name"]: item["Spec"] for item in existing}
    _pin_images(client.host, stack.services, deployed, auth, resolve, built)
    if built:
        _push(client, name, stack, auth, built, parsed)
    known = read_conflicts(client, [item["ID"] for item in existing if publishes_ports(item["Spec"])])
    steps = _send_deploy(client, name, stack, auth, parsed)
    for step in steps:
        for warning in step["warnings"]:
            warn(f"Warning: {_location_prefix(stack, step)}{escape_control(_with_subject(step, warning))}")
    for orphan in sorted(deployed.keys() - {step["name"] for step in steps if step["kind"] == "service"}):
        warn(f"Warning: service {orphan} is no longer in the file and keeps running: --prune removes it")
    _warn_of_paused_updates(existing, steps)
    if parsed.get_bool("plan"):
        _print_plan(steps)
        return 0
    _print_steps(steps)
    if not any(step["action"] != "keep" for step in steps):
        echo(f"Stack {name} is up to date")
    if not parsed.get_bool("detach"):
        services = [step for step in steps if step["kind"] == "service" and step["action"] != "remove"]
        unchanged = {step["id"] for step in services if step["action"] == "keep"}
        ids = [step["id"] for step in services]
        known += (warning for step in services for warning in step["warnings"])
        with warn_of_late_conflicts(client, ids, known):
            wait_for_services(client, ids, quiet=parsed.get_bool("quiet"), unchanged=unchanged)
    return 0


def _build(client: Client, project: compose.Project, name: str, parsed: ParsedArgs) -> built_images.Built:
    """With --build, build the images and return their names."""
    if not parsed.get_bool("build"):
        built_images.check_pushed(client, project, name)
        return {}
    list_stack_objects(client, name, "/services")  # fails before a long build if this is no manager
    return built_images.build(client, project, name, quiet=parsed.get_bool("quiet"))


def _push(
    client: Client,
    name: str,
    stack: compose.Stack,
    auth: dict[str, str],
    built: built_images.Built,
    parsed: ParsedArgs,
) -> None:
    """Push the built images and pin their services. With --plan, nothing is pushed."""
    plan = parsed.get_bool("plan")
    if not plan:
        _send_deploy(client, name, stack, auth, parsed, validate=True)  # an invalid stack must not move names
        built_images.mark_pushed(stack.services, built)
    pins = built_images.push(client.host, built, quiet=parsed.get_bool("quiet"), dry_run=plan)
    for spec in stack.services:
        if pin := pins.get(image_registry.with_default_tag(_container_spec(spec)["Image"])):
            _pin_image(spec, *pin)


def _warn_of_paused_updates(services: list[dict[str, Any]], steps: list[Step]) -> None:
    actions = {step["name"]: step["action"] for step in steps if step["kind"] == "service"}
    for service in services:
        name, state = service["Spec"]["Name"], (service.get("UpdateStatus") or {}).get("State", "")
        if state.endswith("paused") and actions.get(name) == "keep":
            warn(
                f"Warning: service {name} matches the file, but its update is paused and old tasks may still "
                f"run: 'swarmpy service update {name}' resumes it"
            )


def _send_deploy(
    client: Client,
    name: str,
    stack: compose.Stack,
    auth: dict[str, str],
    parsed: ParsedArgs,
    *,
    validate: bool = False,
) -> list[Step]:
    body = {
        "Networks": stack.networks,
        "Secrets": stack.secrets,
        "Configs": stack.configs,
        "Services": stack.services,
        "RegistryAuth": auth,
        "Prune": parsed.get_bool("prune"),
    }
    query = {"plan": "true"} if validate or parsed.get_bool("plan") else None
    try:
        return list(client.call("POST", f"/swarmpy/v1/stacks/{name}/deploy", body, query=query)["steps"])
    except ApiError as error:
        if "kind" not in error.details:
            if error.status == 404:
                raise CommandError("the daemon is too old for 'swarmpy stack': upgrade it to 0.2.0") from None
            raise
        applied = [step for step in error.details["steps"] if step["action"] != "keep"]
        _print_steps(applied)
        maybe_partial = (
            applied or error.status == 503
        )  # without a leader, the last write may still be committed
        outcome = (
            "The stack may be partly deployed: deploy it again." if maybe_partial else "Nothing was changed."
        )
        raise CommandError(
            f"{_location_prefix(stack, error.details)}{escape_control(error.text)}\n{outcome}"
        ) from None


def _location_prefix(stack: compose.Stack, item: Step) -> str:
    location = stack.locations.get(f"{item['kind']}/{item['name']}")
    return f"{location}: " if location else ""


def _with_subject(step: Step, warning: str) -> str:
    """Begin a warning with the step's object, unless it does already."""
    subject = f"{step['kind']} {step['name']}"
    return warning if warning.startswith((f"{subject}:", f"{subject} ")) else f"{subject}: {warning}"


def _container_spec(spec: Spec) -> Spec:
    return ensure_section(spec, "TaskTemplate.ContainerSpec")


def _registry_auth(services: list[Spec]) -> dict[str, str]:
    from swarmpy.cli.credentials import auth_header

    headers = {
        image: auth_header(image) for image in {_container_spec(service)["Image"] for service in services}
    }
    return {service["Name"]: headers[_container_spec(service)["Image"]] for service in services}


def _pin_images(
    host: str,
    services: list[Spec],
    deployed: dict[str, Spec],
    auth: dict[str, str],
    resolve: str,
    built: Collection[str] = (),
) -> None:
    """Pin each service's image digest and platforms.

    An image whose name is unchanged keeps its deployed values unless the registry returns new ones, so a
    registry outage restarts nothing. The `built` images are left to `_push`.
    """
    lookups: dict[tuple[str, str], list[Spec]] = {}
    kept: set[str] = set()
    for spec in services:
        image, old = _container_spec(spec)["Image"], deployed.get(spec["Name"], {})
        if image_registry.with_default_tag(image) in built:
            continue
        same_in_file = old.get("Labels", {}).get(IMAGE_LABEL) == image
        # `service update --image` changes the image but not the label.
        unchanged = same_in_file and image_registry.is_pinned_from(_container_spec(old)["Image"], image)
        if unchanged:
            kept.add(spec["Name"])
            _pin_image(
                spec,
                _container_spec(old)["Image"],
                ensure_section(old, "TaskTemplate.Placement").get("Platforms"),
            )
        elif image_registry.is_reference(image):
            _pin_image(spec, image_registry.with_default_tag(image), None)
        if image_registry.is_reference(image) and (
            resolve == "always" or (resolve == "changed" and not unchanged)
        ):
            lookups.setdefault(
                (image_registry.with_default_tag(image), auth.get(spec["Name"], "")), []
            ).append(spec)
    with ThreadPoolExecutor(MAX_CONCURRENT_LOOKUPS) as pool:
        results = list(pool.map(lambda key: image_registry.lookup_digest(Client(host), *key), lookups))
    for ((image, _), specs), resolved in zip(lookups.items(), results, strict=True):
        if resolved is None:
            warn(f"Warning: cannot look up {image} in its registry: tasks may fail on nodes that lack it")
            for name in (spec["Name"] for spec in specs if spec["Name"] in kept):
                warn(f"Warning: service {name} keeps its deployed image, even if the tag has moved")
            continue
        for spec in specs:
            _pin_image(spec, *resolved)


def _pin_image(spec: Spec, image: str, platforms: Any) -> None:
    _container_spec(spec)["Image"] = image
    set_field(spec, "TaskTemplate.Placement.Platforms", platforms)


def _print_steps(steps: list[Step]) -> None:
    for step in steps:
        if step["action"] != "keep":
            id_suffix = (
                f" (id: {step['id']})" if (step["kind"], step["action"]) == ("service", "update") else ""
            )
            echo(f"{_ACTION_LABELS[step['action']]} {step['kind']} {step['name']}{id_suffix}")


def _print_plan(steps: list[Step]) -> None:
    changed = [step for step in steps if step["action"] != "keep"]
    for step in changed:
        restarts = ""
        if (step["kind"], step["action"]) == ("service", "update"):
            count = step["restarts"]
            restarts = f" (restarts {count or 'no'} {'task' if count == 1 else 'tasks'})"
        echo(f"{_ACTION_SYMBOLS[step['action']]} {step['kind']} {step['name']}{restarts}")
        for change in (item for item in step["changes"] if not item["path"].startswith(PUSHED_LABEL_PATH)):
            echo(
                escape_control(
                    f"    {change['path']}: {_format_value(change['old'])} -> {_format_value(change['new'])}"
                )
            )
    counts = ", ".join(
        f"{sum(step['action'] == symbol for step in changed)} to {symbol}" for symbol in _ACTION_SYMBOLS
    )
    echo(f"Plan: {counts}, {len(steps) - len(changed)} unchanged. Nothing was changed.")


def _format_value(value: Any) -> str:
    return "(none)" if value is None else json.dumps(value, ensure_ascii=False)
