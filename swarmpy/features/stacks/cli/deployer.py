"""What `stack deploy` does first: it names a deployer's images, and asks what the stack lacks."""

from contextlib import suppress
from typing import Any

from swarmpy import compose
from swarmpy.cli.parser.definitions import CommandError
from swarmpy.client.api import ApiError, Client
from swarmpy.compose import image_names
from swarmpy.features.stacks.cli import built_images, report
from swarmpy.features.stacks.cli.handlers import list_stack_objects
from swarmpy.features.stacks.cli.request import describe_stack


def builds_as_deployer(client: Client, project: compose.Project) -> bool:
    """Return whether the project has builds and the user is a deployer.

    A daemon that does not answer is left for a later request to report.
    """
    if any("build" in service for service in project.model["services"].values()):
        with suppress(CommandError):
            return bool(client.get("/swarmpy/v1/permissions")["role"] == "deployer")
    return False


def name_images(client: Client, project: compose.Project, stack: str, *, builds: bool) -> None:
    """Replace the local image names, such as `backend`, that the stack may not push with names of its own.

    A name with a slash stays, because a later deployment without --build is meant to look in its registry.
    """
    grants = client.get("/swarmpy/v1/grants")["grants"].get(stack, ())
    labels = (item["Spec"]["Labels"] for item in list_stack_objects(client, stack, "/services"))
    deployed = {one.get("com.docker.stack.image") for one in labels}

    def is_wanted(name: str, own: str) -> bool:
        return (
            "/" not in name and not image_names.may_push(stack, grants, name) and (builds or own in deployed)
        )

    image_names.use_own_names(project.model, stack, is_wanted)


def check(
    client: Client,
    project: compose.Project,
    name: str,
    stack: compose.Stack,
    fields: dict[str, Any],
    path: str,
) -> list[str]:
    """Before a build, have the daemon check the stack and prepare its release.

    Return the names of the new services that are going to publish a port. Raises CommandError with all that
    the stack lacks.
    """
    request = describe_stack(project, name, stack) | {"Builds": sorted(built_images.buildable(project, name))}
    try:
        reply = client.call("POST", f"{path}/check", request | fields)
    except ApiError as error:
        if "kind" not in error.details:
            raise
        raise CommandError(f"{report.describe_error(stack, error)}\nNothing was changed.") from None
    return list(reply.get("newly_exposed", ()))


def other_obstacles(
    client: Client,
    project: compose.Project,
    name: str,
    stack: compose.Stack,
    fields: dict[str, Any],
    path: str,
) -> list[str]:
    """Return the daemon's further objections to a stack that already has errors, as a list of at most one."""
    try:
        request = describe_stack(project, name, stack) | fields | {"IsIncomplete": True}
        request["Builds"] = sorted(built_images.buildable(project, name))
        client.call("POST", f"{path}/check", request)
    except ApiError as error:
        if "kind" in error.details:
            return [report.describe_error(stack, error)]
    except CommandError, compose.ComposeError:  # a consequence of the errors that are known
        pass
    return []
