"""Narrows a loaded project to the services that `swarmpy run` adds to a stack."""

from collections.abc import Collection, Mapping
from typing import Any

from swarmpy import compose
from swarmpy.cli.format.human import escape_control
from swarmpy.cli.parser.definitions import CommandError
from swarmpy.compose.readers import Section
from swarmpy.compose.scope import Scope

IMAGE_LABEL = "com.docker.stack.image"


def check_same_stack(project: compose.Project, name: str, deployed: Collection[str]) -> None:
    """Raise CommandError if the file looks like another stack's.

    It does if the file and the deployed stack each have a service that the other lacks.
    """
    scope = Scope(project.model, name)
    selected = {scope.service_name(key) for key in project.model["services"] if key != project.run}
    unknown = set(deployed) - selected - {f"{name}_{key}" for key in project.inactive_names}
    if unknown and (absent := selected - set(deployed)):
        raise CommandError(
            escape_control(
                f"the Compose file may be another stack's, as it lacks {min(unknown)}, and {min(absent)} is "
                "not deployed: name the stack's own with -c, or deploy this one first"
            )
        )


def keep_only(project: compose.Project, name: str, stack: compose.Stack, names: Collection[str]) -> None:
    """Remove all services but `names` from the project, and move their specs to `stack.left_out`."""
    scope = Scope(project.model, name)
    services = project.model["services"]
    kept = {key: service for key, service in services.items() if scope.service_name(key) in names}
    project.model["services"] = Section(services.where, **kept)
    stack.left_out += [spec for spec in stack.services if spec["Name"] not in names]
    stack.services = [spec for spec in stack.services if spec["Name"] in names]


def skip_deployed_images(
    project: compose.Project, name: str, stack: compose.Stack, deployed: Mapping[str, dict[str, Any]]
) -> bool:
    """Drop the builds of the images that deployed services already run. The daemon reuses those versions.

    Return whether any other image is needed.
    """
    scope = Scope(project.model, name)
    images = {spec["Labels"].get(IMAGE_LABEL) for spec in deployed.values()}
    others = {spec["Name"] for spec in stack.services if spec["Labels"][IMAGE_LABEL] not in images}
    for key, service in project.model["services"].items():
        if scope.service_name(key) not in others:
            service.pop("build", None)
    return bool(others)
