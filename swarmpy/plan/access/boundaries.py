"""Keeps everyone, admins too, from taking what a deployer has prepared under a name for their own.

Image names and volume names are global. A deployer could push an image, or fill a volume, under a name that
another stack is going to use.
"""

from msgspec.structs import replace

from swarmpy.model import commands as c
from swarmpy.model.errors import FailedPrecondition
from swarmpy.model.grants import Grant
from swarmpy.model.images import canonical_name, pushed_id, repository_of
from swarmpy.model.labels import NAMESPACE_LABEL
from swarmpy.model.objects import Image, Service, User
from swarmpy.plan.access.commands import pushing_stack
from swarmpy.plan.access.ownership import Owner, specs_of, stack_of
from swarmpy.state.changes import Change, Put
from swarmpy.state.cluster_state import ClusterState


def enforce(
    state: ClusterState, command: c.AnyCommand, changes: list[Change], user: User | None
) -> list[Change]:
    """Return the admitted changes, with the stack of a pushed name. Raises FailedPrecondition."""
    if isinstance(command, c.RecordImage | c.RecordPlatforms):
        return _record_pusher(state, canonical_name(command.name), changes, user) if command.name else changes
    for change in changes:
        if isinstance(change, Put) and isinstance(change.item, Service):
            _check_stack_name(state, change.item)
            _check_images(state, change.item)
    return changes


def _record_pusher(state: ClusterState, name: str, changes: list[Change], user: User | None) -> list[Change]:
    """Note the deployer's stack on the image that gets the name. An admin's push removes the note."""
    pushed = [one.item for one in changes if isinstance(one, Put) and isinstance(one.item, Image)]
    image = next((one for one in (pushed or state.images) if name in one.tags), None)
    if image is None or (user is not None and not pushed):
        return changes
    stacks = {key: stack for key, stack in image.pushed_for.items() if key != repository_of(name)}
    if user is not None:
        stacks[repository_of(name)] = pushing_stack(state, user, name)
    if stacks == image.pushed_for:
        return changes
    others = [change for change in changes if change.key != ("image", image.id)]
    return [*others, Put(replace(image, pushed_for=stacks), "image push")]


def _check_images(state: ClusterState, service: Service) -> None:
    old = state.services.get(service.id)
    stack = stack_of(service)
    old_specs = specs_of(old) if old else ()
    before = {spec.task_template.container.image for spec in old_specs}
    for container in (spec.task_template.container for spec in specs_of(service)):
        image = state.images.get(pushed_id(container))
        name = repository_of(container.image)
        pusher = image.pushed_for.get(name, stack) if image and container.image not in before else stack
        owner = Owner(state, stack)
        is_accepted = owner.has_grant(Grant("image", name)) or (image and owner.was_cloned_with(image))
        if pusher != stack and not is_accepted:
            remedy = (
                f"'swarmpy grant add {stack} image={name}'"
                if stack
                else f"--label {NAMESPACE_LABEL}={pusher}"
            )
            raise FailedPrecondition(
                f"image {name} was pushed by a deployer of stack {pusher}, and service {service.name} is not "
                f"in that stack: accept the image with {remedy}, or use another name"
            )


def _check_stack_name(state: ClusterState, service: Service) -> None:
    """Refuse a new stack whose volumes would have names that belong to a deployer's stack."""
    stack = stack_of(service)
    for user in (user for user in state.users if user.role == "deployer"):
        shorter = next((one for one in user.stacks if stack.startswith(f"{one}_")), None)
        if shorter and not any(stack_of(item) == stack for item in state.services.rows.values()):
            raise FailedPrecondition(
                f"stack {stack} would share its names with stack {shorter}, which user {user.name} deploys: "
                f"use a name such as {shorter}-{stack.removeprefix(f'{shorter}_')}"
            )
