"""The images of a stack's `build` sections: builds and pushes them, or finds the ones pushed earlier."""

from __future__ import annotations

from typing import Any

from swarmpy import compose
from swarmpy.cli.commands.images.handlers import IMAGES, platforms_of, push_image, require_platforms
from swarmpy.cli.commands.service import image_registry
from swarmpy.cli.format.output import warn
from swarmpy.cli.parser.definitions import CommandError
from swarmpy.client.api import Client
from swarmpy.compose import build as sections
from swarmpy.model import platforms

PUSHED_LABEL = "io.swarmpy.image"
Built = dict[str, list[str]]
"""By NAME:TAG, the names of its platforms in the Engine if it has several."""
Pins = dict[str, tuple[str, Any]]
"""By NAME:TAG, the pinned reference and its platforms."""


def build(client: Client, project: compose.Project, name: str, *, quiet: bool) -> Built:
    """Build the stack's images on the daemon's Engine, and return their names. Raises CommandError."""
    from swarmpy.cli.commands.images import build_plan
    from swarmpy.cli.commands.images.build import build_all

    try:
        builds = sections.builds(project.model, name)
    except compose.ComposeError as error:
        raise CommandError(str(error)) from None
    for item in builds:
        for image in (item.image, *item.tags):
            if not image_registry.is_reference(image):
                raise CommandError(f"{item.where}: invalid image name {image!r}: use lower-case NAME[:TAG]")
    if not builds:
        warn("Warning: --build has no effect: no service has a `build` section")
    native = ""
    if any(map(build_plan.sources, builds)):
        require_platforms(client)
        native = platforms.join("linux", client.get("/version")["Arch"])
    build_all(client, build_plan.plan(builds, native), quiet=quiet)
    services = project.model["services"].values()
    used = {image_registry.with_default_tag(service.get("image", "")) for service in services}
    return {
        tag: list(build_plan.sources(item).values())
        for item in builds
        for index, tag in enumerate(map(image_registry.with_default_tag, (item.image, *item.tags)))
        if index == 0 or tag in used
    }


def push(host: str, built: Built, *, quiet: bool, dry_run: bool) -> Pins:
    """Push the built images, or with `dry_run` only find their IDs."""
    return {
        name: _pin(name, push_image(Client(host), name, quiet=quiet, dry_run=dry_run, sources=sources))
        for name, sources in built.items()
    }


def mark_pushed(services: list[dict[str, Any]], names: Built) -> None:
    """Label the services that run the images `names`, so that the deployment fails if a prune came first."""
    for container in (spec["TaskTemplate"]["ContainerSpec"] for spec in services):
        if image_registry.with_default_tag(container["Image"]) in names:
            container["Labels"] = {**container.get("Labels", {}), PUSHED_LABEL: "pushed"}


def check_pushed(client: Client, project: compose.Project, name: str) -> None:
    """For a deployment without --build, report each `build` section whose image was never pushed.

    That is an error if the service has no `image`, because the generated name is in no registry.
    """
    services = {key: item for key, item in project.model["services"].items() if "build" in item}
    pushed = (
        {tag for image in client.get(IMAGES, local="1")["images"] for tag in image["tags"]}
        if services
        else ()
    )
    for key, service in services.items():
        image = image_registry.with_default_tag(sections.image_name(key, service, name))
        if image in pushed:
            continue
        if not service.get("image"):
            raise CommandError(
                f"{service.at('build')}: service {key} has not been built: deploy with --build"
            )
        warn(f"Warning: {service.at('build')}: without --build, service {key} runs {image} from its registry")


def _pin(name: str, image: dict[str, Any]) -> tuple[str, Any]:
    listed = filter(None, map(image_registry.normalize_platform, platforms_of(image)))
    return f"{name}@{image['id']}", list(listed) or None
