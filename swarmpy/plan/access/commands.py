"""A deployer's commands: the rule for each permission, and their admission.

A rule checks what a command acts on, before admission can reveal anything about it. The specs that admission
would store are then checked as they are resolved, whichever command changes them.
"""

from collections.abc import Callable, Iterator, Mapping
from typing import Any

from msgspec.structs import replace

from swarmpy.model import commands as c
from swarmpy.model.errors import ClusterError, InvalidArgument, PermissionDenied
from swarmpy.model.grants import Grant
from swarmpy.model.images import repository_of
from swarmpy.model.kinds import REGISTRY
from swarmpy.model.labels import NAMESPACE_LABEL
from swarmpy.model.objects import Image, Network, Service, StoredFile, User
from swarmpy.model.specs import compact_json, file_view, network_view, parse_spec, service_view
from swarmpy.plan.access import specs
from swarmpy.plan.access.fields import Need
from swarmpy.plan.access.ownership import Owner, owners, specs_of, stack_of, with_previews
from swarmpy.plan.admission import choices
from swarmpy.plan.admission.admit import admit as admit_command
from swarmpy.plan.declaration import Admitted, Permission
from swarmpy.plan.orchestrator.slots import spec_parts
from swarmpy.plan.rules import Rules
from swarmpy.plan.volumes.data import bound_paths
from swarmpy.state.changes import Change, Put
from swarmpy.state.cluster_state import ClusterState

Rule = Callable[[ClusterState, User, Any], None]
"""Raises PermissionDenied unless the deployer may send the command."""


def admin_only(_state: ClusterState, user: User, command: c.Command) -> None:
    """The rule of a command that concerns the cluster, or that only its nodes and leader send."""
    tag = command.__struct_config__.tag
    raise PermissionDenied(f"user {user.name} is a {user.role}, and {tag} needs the role admin")


def _check_own(user: User, kind: str, item: Service | Network | StoredFile | None) -> None:
    if item is not None:  # otherwise admission says that it is missing
        specs.check_stack(user, stack_of(item), f"{kind} {item.name}")


def own_service(state: ClusterState, user: User, command: Any) -> None:
    """The rule of a command on the service whose ID is in its field `service`."""
    _check_own(user, "service", state.services.get(command.service))


def _own_updates(state: ClusterState, user: User, command: c.ControlUpdate) -> None:
    for key in command.services:
        _check_own(user, "service", state.services.get(key))


def _new_service(_state: ClusterState, user: User, command: c.CreateService) -> None:
    spec = service_view(command.spec)
    specs.check_stack(user, spec.labels.get(NAMESPACE_LABEL, ""), f"service {spec.name}".strip())


def _new_network(state: ClusterState, user: User, command: c.CreateNetwork) -> None:
    specs.check_object(state, user, "network", network_view(command.spec))


def _own_network(state: ClusterState, user: User, command: c.RemoveNetwork) -> None:
    _check_own(user, "network", state.networks.get(command.network))


def _new_file(state: ClusterState, user: User, command: c.CreateFile) -> None:
    specs.check_object(state, user, command.kind, file_view(command.spec))


def _own_file(state: ClusterState, user: User, command: c.UpdateFile | c.ReviseFile | c.RemoveFile) -> None:
    kind = REGISTRY[command.kind]
    if (item := state.table(kind).get(command.id)) is None:
        return
    latest = state.named(kind, item.name)
    _check_own(user, command.kind, latest)
    if latest and command.kind == "secret" and isinstance(command, c.ReviseFile):
        others = (spec for one in Owner(state, stack_of(latest)).other_services for spec in specs_of(one))
        if latest.data != command.data and any(
            route.secret == item.name for spec in others for route in spec.routes
        ):
            raise PermissionDenied("a route of another stack uses it too, so only an admin can change it")
    if latest and not isinstance(command, c.RemoveFile) and command.spec:
        if (spec := file_view(command.spec)).labels.get(NAMESPACE_LABEL) != stack_of(latest):
            raise PermissionDenied(
                f"Labels[{NAMESPACE_LABEL}]: only an admin can change the stack of an object"
            )
        specs.check_object(state, user, command.kind, spec)


def check_volume(state: ClusterState, user: User, name: str) -> None:
    """Raise PermissionDenied unless the user's stacks could mount the volume."""
    needed = Grant("volume", name)
    for owner in owners(state, user):
        if owner.has_grant(needed):
            return
        if not owner.owns_volume(name):  # before `definitions`, which visits every service
            continue
        if all(owner.has_grant(Grant("volume-driver", one.driver)) for one in owner.definitions(name)):
            return
    raise specs.refusal(_likely_stack(user, name), [Need(f"volume {name}", needed)])


def own_volume(state: ClusterState, user: User, command: Any) -> None:
    """The rule of a command on the volume in its field `name`, or those in `names`."""
    for name in getattr(command, "names", None) or (getattr(command, "name", ""),):
        check_volume(state, user, name)


def pushing_stack(state: ClusterState, user: User, name: str) -> str:
    """Return the stack for which the user may push or untag the image `name`. Raises PermissionDenied."""
    repository = repository_of(name)
    if found := next((owner for owner in owners(state, user) if owner.may_push(repository)), None):
        return found.stack
    stack = _likely_stack(user, repository)
    raise specs.refusal(stack, [push_need(stack, repository)])


def push_need(stack: str, repository: str) -> Need:
    """Return what a stack needs to push an image name that is not its own."""
    field = f"the image name {repository}, which is not {stack.lower()}-NAME or is used by another stack,"
    return Need(field, Grant("push", repository))


def _own_image_name(state: ClusterState, user: User, command: Any) -> None:
    pushing_stack(state, user, command.name)


def _own_release(
    state: ClusterState, user: User, command: c.StartRelease | c.StartClone | c.CancelRelease
) -> None:
    """Check that the user may deploy the release's stack.

    Each step is a command of the same user, and is checked when it is applied.
    """
    if isinstance(command, c.CancelRelease):
        specs.check_stack(user, command.stack, f"stack {command.stack}")
        return
    specs.check_stack(user, command.release.stack, f"stack {command.release.stack}")
    if command.release.data is not None:
        for restore in command.release.data.volumes:
            check_rolled_back(state, user, command.release.stack, restore.name)


def check_rolled_back(state: ClusterState, user: User, stack: str, name: str) -> None:
    """As `check_data`, but a stack may roll back a bind source that it uses alone and has the grant for."""
    owner = Owner(state, stack)
    users = {one.service for source in state.bind_sources_at(name) for one in source.users}
    users.update(one.name for one in state.services if name in bound_paths(spec_parts(one.spec)[0]))
    is_own = bool(users) and users.issubset(service.name for service in owner.own_services)
    if not (is_own and owner.has_grant(Grant("bind", name))):
        check_data(state, user, name)


def _own_follow(
    state: ClusterState,
    user: User,
    command: c.ChangeVariables | c.RequestPoll | c.RequestRun | c.RecordComposeReading | c.ChooseOverride,
) -> None:
    """Check that the user may deploy the stack or preview.

    The resulting deployment runs as the stack's own user, within that user's grants.
    """
    if command.stack not in with_previews(state, user):
        specs.check_stack(user, command.stack, f"stack {command.stack}")


def check_data(state: ClusterState, user: User, name: str) -> None:
    """Raise PermissionDenied unless the user may list and restore the snapshots of a volume or bind mount."""
    if name.startswith("/"):
        raise PermissionDenied(f"only an admin can replace the data of the bind mount {name}: ask one")
    check_volume(state, user, name)


def owns_data(state: ClusterState, user: User | None, name: str) -> bool:
    """Return whether `check_data` passes. None is an admin."""
    try:
        if user is not None:
            check_data(state, user, name)
    except PermissionDenied:
        return False
    return True


def _own_data(
    state: ClusterState,
    user: User,
    command: c.StartSnapshot | c.RestoreVolumes | c.EmptyVolumes | c.CancelRestore,
) -> None:
    if isinstance(command, c.CancelRestore):
        check_data(state, user, command.name)
    elif isinstance(command, c.RestoreVolumes):
        for name in command.restores:
            check_data(state, user, name)
    elif isinstance(command, c.EmptyVolumes):
        for names in command.names.values():
            for name in names:
                check_data(state, user, name)
    elif (scope := command.snapshot.scope) is None or command.snapshot.erases:
        admin_only(state, user, command)
    elif scope.stack:
        specs.check_stack(user, scope.stack, f"stack {scope.stack}")
    else:
        for name, _ in scope.volumes:
            check_volume(state, user, name)


def _own_choices(state: ClusterState, user: User, command: c.SetChoices) -> None:
    own = [Owner(state, stack) for stack in with_previews(state, user)]
    for kind, name, value in choices.requested(command):
        if not any(owner.owns_choices(kind.scope, name) for owner in own):
            raise PermissionDenied(
                f"{name} is no {kind.scope} of user {user.name}, who deploys {', '.join(user.stacks)}: check "
                "the name, or ask an admin"
            )
        if not kind.for_deployers:
            needed = kind.command(name, value, remove=command.remove)
            raise PermissionDenied(f"only an admin can change {kind.name}: ask one to run '{needed}'")


RULES: dict[Permission, Rule] = {
    Permission.ADMIN: admin_only,
    Permission.NEW_SERVICE: _new_service,
    Permission.OWN_SERVICE: own_service,
    Permission.OWN_SERVICES: _own_updates,
    Permission.NEW_NETWORK: _new_network,
    Permission.OWN_NETWORK: _own_network,
    Permission.NEW_FILE: _new_file,
    Permission.OWN_FILE: _own_file,
    Permission.OWN_VOLUME: own_volume,
    Permission.OWN_IMAGE_NAME: _own_image_name,
    Permission.OWN_STACK: _own_release,
    Permission.OWN_FOLLOW: _own_follow,
    Permission.OWN_DATA: _own_data,
    Permission.OWN_CHOICES: _own_choices,
}


def check(state: ClusterState, user: User, command: c.AnyCommand, permission: Permission) -> None:
    """Apply the rule of the command's permission. Raises PermissionDenied."""
    rule = RULES[permission]
    if rule is not admin_only and user.role != "deployer":
        raise PermissionDenied(f"user {user.name} is a {user.role}, and cannot change anything")
    rule(state, user, command)


def admit(
    now: int,
    state: ClusterState,
    command: c.AnyCommand,
    voters: Mapping[str, bool],
    user: User,
    *,
    rules: Rules,
) -> Admitted:
    """Return the changes and result of a command of a user who is not an admin. Raises ClusterError."""
    command = _with_stack_label(state, user, command)
    check(state, user, command, rules.table.find(command).permission)
    try:
        changes, result = admit_command(now, state, command, voters, rules)
    # Report a missing permission first, because a conflict error would reveal what another stack has.
    except ClusterError:
        _check_as_sent(state, user, command)
        raise
    if isinstance(command, c.CreateService | c.UpdateService):
        if (confined := _without_net_raw(state, command, changes)) is not None:
            changes, result = admit_command(now, state, confined, voters, rules)
        changes, result = _without_old_credentials(state, command, changes, result)
    elif isinstance(command, c.RecordImage | c.RecordPlatforms):
        changes = [_keeping_known_image(state, change) for change in changes]
    for change in changes:
        if isinstance(change, Put) and isinstance(change.item, Service):
            _check_service(state, user, change.item)
    return changes, result


def _check_as_sent(state: ClusterState, user: User, command: c.AnyCommand) -> None:
    if isinstance(command, c.CreateService):
        specs.check_additions(state, user, None, service_view(command.spec))
    elif isinstance(command, c.UpdateService) and (old := state.services.get(command.service)):
        specs.check_additions(state, user, old.requested, service_view(command.spec))


def _check_service(state: ClusterState, user: User, new: Service) -> None:
    old = state.services.get(new.id)
    if old is not None and stack_of(old) not in user.stacks:  # a new revision of a file would update it
        raise PermissionDenied("a service of another stack uses it too, so only an admin can change it")
    before = specs_of(old) if old else []
    for spec in specs_of(new):
        if spec not in before:
            # Labels may change on the released spec while another is held.
            released = spec == new.view != new.requested.view
            specs.check_service(state, user, old and (old if released else old.requested), spec)


def _likely_stack(user: User, name: str) -> str:
    return max((stack for stack in user.stacks if name.startswith(stack)), key=len, default=user.stacks[0])


def _with_stack_label(state: ClusterState, user: User, command: c.AnyCommand) -> c.AnyCommand:
    """Put a new object that is named STACK_NAME and has no stack into that stack."""
    if not isinstance(command, c.CreateService | c.CreateNetwork | c.CreateFile):
        return command
    raw = parse_spec(command.spec)
    labels = raw.get("Labels", {}) if isinstance(raw, dict) else None
    if not isinstance(labels, dict):
        raise InvalidArgument("the spec and its labels must be JSON objects")
    found = next((one for one in owners(state, user) if one.owns_name(str(raw.get("Name", "")))), None)
    if found is None or NAMESPACE_LABEL in labels:
        return command
    return replace(command, spec=compact_json({**raw, "Labels": {**labels, NAMESPACE_LABEL: found.stack}}))


def _services(changes: list[Change]) -> Iterator[Service]:
    return (one.item for one in changes if isinstance(one, Put) and isinstance(one.item, Service))


def _without_net_raw(
    state: ClusterState, command: c.CreateService | c.UpdateService, changes: list[Change]
) -> c.AnyCommand | None:
    """Return the command with the capability NET_RAW dropped, or None if it needs no change.

    With NET_RAW, a task could impersonate its neighbours. An unchanged task template is left alone, so that
    its tasks do not restart.
    """
    new = next(_services(changes), None)
    if new is None or (isinstance(command, c.UpdateService) and command.rollback == "previous"):
        return None
    old = state.services.get(new.id)
    old_specs = specs_of(old) if old else ()
    known = [specs.without_restarts(spec.task_template) for spec in old_specs]
    if all(specs.without_restarts(spec.task_template) in known for spec in specs_of(new)):
        return None
    dropped = service_view(command.spec).task_template.container.capability_drop
    if {"ALL", "NET_RAW"} & {name.upper().removeprefix("CAP_") for name in dropped}:
        return None
    if Owner(state, stack_of(new)).has_grant(Grant("capability", "NET_RAW")):
        return None
    raw = parse_spec(command.spec)
    raw["TaskTemplate"]["ContainerSpec"]["CapabilityDrop"] = sorted([*dropped, specs.NET_RAW])
    return replace(command, spec=compact_json(raw))


def _without_old_credentials(
    state: ClusterState, command: c.CreateService | c.UpdateService, changes: list[Change], result: c.Result
) -> Admitted:
    """Drop a service's stored registry credentials if its image moves to another repository.

    Otherwise they could be sent to a registry of the deployer's choice, or fetch another stack's image.
    """
    new = next(_services(changes), None)
    if command.auth or new is None or (old := state.services.get(new.id)) is None:
        return changes, result
    previous = [
        (old.requested.previous_spec, old.requested.previous_auth),
        (old.previous_spec, old.previous_auth),
    ]
    known = {_credentials(part.spec, part.auth) for part in (old, old.held, old.active_canary) if part}
    known |= {_credentials(*pair) for pair in previous}

    def cleared(part: Any) -> Any:
        moved = part and part.spec and part.auth and _credentials(part.spec, part.auth) not in known
        return replace(part, auth="") if moved else part

    safe = replace(cleared(new), held=cleared(new.held), canary=cleared(new.canary))
    if safe == new:
        return changes, result
    warning = (
        "the stored registry credentials are for another repository, and were dropped: pass "
        "--with-registry-auth if the new image needs any"
    )
    changes = [Put(safe, one.cause) if isinstance(one, Put) and one.item is new else one for one in changes]
    return changes, replace(result, warnings=(*result.warnings, warning))


def _credentials(spec: str, auth: str) -> tuple[str, str]:
    return repository_of(service_view(spec).task_template.container.image), auth


def _keeping_known_image(state: ClusterState, change: Change) -> Change:
    """Return the change, with the stored layers if it writes an image that the cluster already has.

    Another stack may run the same image, so a deployer's push never replaces its layers.
    """
    if isinstance(change, Put) and isinstance(change.item, Image) and change.item.id in state.images:
        return Put(replace(change.item, layers=state.images[change.item.id].layers), change.cause)
    return change
