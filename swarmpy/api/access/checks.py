"""Checks of a request's target, for the routes that reach past the cluster state. They raise ClusterError."""

from aiohttp import web

from swarmpy.api import request as body
from swarmpy.api.context import ApiContext
from swarmpy.api.task_access.docker import task_of_exec
from swarmpy.model.errors import NotFound, PermissionDenied
from swarmpy.model.objects import Task, User
from swarmpy.plan.access import commands, specs
from swarmpy.plan.access.ownership import with_previews
from swarmpy.plan.admission.image_references import checked_name
from swarmpy.plan.admission.validate import check_image
from swarmpy.plan.lookup import task_targets


async def stack(_context: ApiContext, request: web.Request, user: User) -> None:
    """Check the stack in the path."""
    if user.stacks and (name := request.match_info["name"]) not in user.stacks:
        raise PermissionDenied(
            f"stack {name[:100]} is not a stack of user {user.name} ({', '.join(user.stacks)}): an admin "
            f"adds it with 'swarmpy user update --stack-add STACK {user.name}'"
        )


async def stack_or_preview(context: ApiContext, request: web.Request, user: User) -> None:
    """Check the stack in the path, which may also be a preview of one of the user's."""
    if request.match_info["name"] not in with_previews(await context.unfiltered_control().read_state(), user):
        await stack(context, request, user)


async def volume(context: ApiContext, request: web.Request, user: User) -> None:
    """Check the volume in the path."""
    commands.check_volume(await context.unfiltered_control().read_state(), user, request.match_info["id"])


async def image_name(context: ApiContext, request: web.Request, user: User) -> None:
    """Check the image in ?name=."""
    name = checked_name(request.query.get("name", ""))
    commands.pushing_stack(await context.unfiltered_control().read_state(), user, name)


async def image_reference(_context: ApiContext, request: web.Request, _user: User) -> None:
    """Check that the path names an image. It is passed to the Engine, where ".." would mean another route."""
    check_image(request.match_info["name"])


async def target(context: ApiContext, request: web.Request, user: User) -> None:
    """Check the tasks that the service, slot or task in the path may mean."""
    state = await context.control().read_state()
    await _check_task(context, user, task_targets.resolve(state, request.match_info["id"]))


async def container(context: ApiContext, request: web.Request, user: User) -> None:
    """Check the task whose container is in the path."""
    reference = request.match_info["id"]
    if (task := task_targets.by_container(await context.control().read_state(), reference)) is None:
        raise NotFound(f"No such container: {reference}")
    await _check_task(context, user, task)


async def new_exec(context: ApiContext, request: web.Request, user: User) -> None:
    """Check the container, and that the command asks for no more than the container has."""
    await container(context, request, user)
    config = await body.read_required_object(request)
    # The Engine matches field names without regard to case, by Unicode's rules.
    if any(value for key, value in config.items() if key.casefold() == "privileged" or not key.isascii()):
        raise PermissionDenied("Privileged: only an admin can run a privileged command in a task")


async def exec_instance(context: ApiContext, request: web.Request, user: User) -> None:
    """Check the task of the exec instance in the path."""
    await _check_task(
        context, user, task_of_exec(await context.control().read_state(), request.match_info["id"])
    )


async def _check_task(context: ApiContext, user: User, task: Task) -> None:
    specs.check_task_access(await context.unfiltered_control().read_state(), user, task)
