"""Checks a deployer's stack before and after it is planned.

Planning asks the nodes about bind sources and compares the content of secrets. Neither may happen for a path
or a secret that the stack has no right to use. The plan's commands are then checked like any others.
"""

import posixpath
from collections.abc import Callable, Collection, Iterable, Iterator
from dataclasses import replace

from swarmpy.features.stacks.plan import preflight
from swarmpy.features.stacks.plan.deploy import Stack, StackError, Step, addresses, binds, inherited
from swarmpy.features.stacks.plan.deploy.bind_placement import checked_mounts
from swarmpy.features.stacks.plan.deploy.services import absent_networks, file_not_found, network_not_found
from swarmpy.features.stacks.plan.obstacles import Obstacles
from swarmpy.model.errors import NotFound, PermissionDenied
from swarmpy.model.grants import Grant
from swarmpy.model.images import repository_of
from swarmpy.model.kinds import REGISTRY
from swarmpy.model.labels import NAMESPACE_LABEL
from swarmpy.model.objects import User
from swarmpy.model.specs import (
    FileSpec,
    Mount,
    NetworkSpec,
    ServiceSpec,
    file_view,
    network_view,
    service_view,
)
from swarmpy.plan.access import commands, fields, specs
from swarmpy.plan.access.ownership import Owner, stack_of
from swarmpy.plan.admission.http_routes import check_own_ports
from swarmpy.plan.allocator.ports import has_routes
from swarmpy.plan.lookup.routes import cluster_settings
from swarmpy.state.cluster_state import ClusterState

MAX_REPLANS = 10
_FROM_ADMIN = "to change a service that has it from an admin, "


def prepare(
    state: ClusterState,
    user: User,
    stack: Stack,
    obstacles: Obstacles | None = None,
    built: Collection[str] = (),
) -> Stack:
    """Return the stack as a deployer may run it: project files that it may not bind-mount become configs.

    Raises one StackError for all that is missing, including the `obstacles` that the caller has found.
    `built` has the names of the images that the deployment is going to push.
    """
    obstacles = obstacles or Obstacles(stack.name, {})
    owner = Owner(state, stack.name)

    def may_not_bind(spec: ServiceSpec, mount: Mount) -> bool:
        old = state.service_named(spec.name)
        present = old is not None and mount in old.requested.view.task_template.container.mounts
        return not present and not owner.has_grant(fields.bind_grant(spec.task_template.container, mount))

    stack = binds.ship(stack, may_not_bind)
    stack = _skip_refused_mounts(owner, stack)
    stack = addresses.without_skipped(state, stack)
    declared = _check_objects(state, user, stack, obstacles)
    for repository in map(repository_of, built):
        if not owner.may_push(repository):
            obstacles.add_needs("stack", stack.name, [commands.push_need(stack.name, repository)])
            declared.add(Grant("image", repository))  # the grant to push includes using the image
    services = [service_view(text) for text, _ in stack.services]
    is_routed = has_routes(state) or any(service.routes for service in services)
    absent: set[Grant] = set()
    for service in services:
        with obstacles.about("service", service.name):
            _check_member(state, stack.name, "service", service.name, service.labels.get(NAMESPACE_LABEL))
            old = state.service_named(service.name)
            needs, _ = specs.service_needs(state, user, old and old.requested, service, declared)
            if is_routed:
                needs = list(_with_proxy_ports(state, service, needs))
            mounts = (one for one in checked_mounts(service) if may_not_bind(service, one))
            obstacles.add_needs("service", service.name, _with_bind_advice(stack, service, mounts, needs))
            for error in _absent_files(owner, service, declared):
                obstacles.add_error("service", service.name, error)
            for name in absent_networks(state, service):
                if Grant("network", name) not in declared | absent:
                    absent.add(Grant("network", name))
                    obstacles.add_error("service", service.name, network_not_found(name))
            check_own_ports(state, service)
    preflight.find(state, replace(stack, user=user), obstacles)
    obstacles.check()
    return replace(stack, locations=obstacles.locations)


def _skip_refused_mounts(owner: Owner, stack: Stack) -> Stack:
    """Skip the mounts from `volumes_from` that a deployed service lacks, if they would need a grant."""
    state = owner.state
    for service in [service_view(text) for text, _ in stack.services]:
        if (reduced := inherited.skipped(state, stack, service.name, "")) is None:
            continue
        rest = next(one for text, _ in reduced.services if (one := service_view(text)).name == service.name)
        anyway = fields.needs(owner, rest)
        if needs := [need for need in fields.needs(owner, service) if need not in anyway]:
            reason = specs.refusal(stack.name, needs).message
            stack = inherited.skipped(state, stack, service.name, reason) or stack
    return stack


def _check_objects(state: ClusterState, user: User, stack: Stack, obstacles: Obstacles) -> set[Grant]:
    """Check the stack's networks, secrets and configs.

    Return them as grants that count as given, since a service needs no grant for its stack's own objects.
    """
    declared: list[tuple[str, NetworkSpec | FileSpec]] = [
        ("network", network_view(one)) for one in stack.networks
    ]
    declared += ((kind, file_view(text)) for kind, text, _ in stack.files)
    for kind, spec in declared:
        with obstacles.about(kind, spec.name):
            _check_member(state, stack.name, kind, spec.name, spec.labels.get(NAMESPACE_LABEL))
            if state.named(REGISTRY[kind], spec.name) is None:
                obstacles.add_needs(kind, spec.name, specs.object_needs(state, user, kind, spec))
    return {Grant(kind, spec.name) for kind, spec in declared}


def _with_proxy_ports(
    state: ClusterState, service: ServiceSpec, needs: list[fields.Need]
) -> Iterator[fields.Need]:
    """Yield the needs, without advising a grant for a port that the routes' proxy uses.

    For a service that has routes, `check_own_ports` explains the conflict instead.
    """
    settings = cluster_settings(state)
    taken = (str(settings.http_port), str(settings.https_port))
    for need in needs:
        if need.grant.kind not in fields.PORT_KINDS or need.grant.value not in taken:
            yield need
        elif not service.routes:
            yield need._replace(objection="would not help, as routes answer there: use `x-routes` instead")


def _absent_files(owner: Owner, service: ServiceSpec, declared: set[Grant]) -> Iterator[NotFound]:
    """Yield an error for each external secret or config that the stack may use, and that does not exist."""
    for file in service.task_template.container.files:
        grant = Grant(file.kind, file.name)
        may_use = owner.owns_name(file.name) or owner.has_grant(grant)
        if may_use and grant not in declared and owner.state.named(REGISTRY[file.kind], file.name) is None:
            yield file_not_found(file.kind, file.name)


def _with_bind_advice(
    stack: Stack, service: ServiceSpec, mounts: Iterable[Mount], needs: list[fields.Need]
) -> list[fields.Need]:
    container = service.task_template.container
    advice = {fields.bind_grant(container, mount): _about_project_paths(stack, [mount]) for mount in mounts}
    return [need._replace(preface=advice.get(need.grant, need.preface)) for need in needs]


def _about_project_paths(stack: Stack, mounts: Iterable[Mount]) -> str:
    """Return advice if a refused mount is in the client's project, since a grant would not copy
    it to a node.
    """
    paths = (stack.binds[mount.source].project_path for mount in mounts if mount.source in stack.binds)
    if not (path := next(filter(None, paths), "")):
        return ""
    return (
        f"the project's {path[:150]!r} is not sent to the nodes, as it is writable or too large: copy it "
        "into the image, or use a named volume. To bind a node's own path: "
    )


def _check_member(state: ClusterState, stack: str, kind: str, name: str, label: str | None) -> None:
    if label != stack:
        raise PermissionDenied(f"Labels[{NAMESPACE_LABEL}] must be {stack}")
    if (found := state.named(REGISTRY[kind], name)) is not None and stack_of(found) != stack:
        external = ""
        if kind != "service":
            external = f", or declare it as external, which needs the grant {kind}={name}"
        raise PermissionDenied(
            f"Name: it exists, and is not part of stack {stack}: use another name{external}"
        )


def checked_plan(state: ClusterState, stack: Stack, plan: Callable[[Stack], list[Step]]) -> list[Step]:
    """Return the steps of `plan`. Raises one StackError for all the grants that only planning reveals."""
    owner = Owner(state, stack.name)
    obstacles = Obstacles(stack.name, stack.locations)
    try:
        steps = plan(stack)
    except StackError as error:
        refused = dict(_refused_changes(owner, stack, plan, error))
        if len(refused) > 1 or stack.locations:
            for name, needs in refused.items():
                obstacles.add_needs("service", name, (need._replace(preface=_FROM_ADMIN) for need in needs))
            obstacles.check()
        raise
    for step in steps:  # Creating a directory on a node is not a command, so admission has not checked it.
        needed = Grant("bind", posixpath.normpath("/" + step.name.lstrip("/")))
        if step.kind == "directory" and not owner.has_grant(needed):
            obstacles.add_needs(step.kind, step.name, [fields.Need("creating it", needed)])
    obstacles.check()
    return steps


def _refused_changes(
    owner: Owner, stack: Stack, plan: Callable[[Stack], list[Step]], error: StackError
) -> Iterator[tuple[str, list[fields.Need]]]:
    """Yield the services that the deployer may not change because an admin has given them privileges.

    Each comes with the grants that it needs. Planning stops at the first such service, so it is repeated
    without that service to find the next.
    """
    remaining = {service_view(text).name: (text, auth) for text, auth in stack.services}
    for _ in range(MAX_REPLANS):
        old = owner.state.service_named(error.name)
        if old is None or error.name not in remaining or not isinstance(error.error, PermissionDenied):
            return
        wanted = {need.grant for need in fields.needs(owner, service_view(remaining.pop(error.name)[0]))}
        kept = (need for need in fields.needs(owner, old.requested.view) if need.grant in wanted)
        yield old.name, list(filter(specs.is_powerful, kept))
        try:
            plan(replace(stack, services=tuple(remaining.values()), prune=False, prune_files=False))
        except StackError as later:
            error = later
        else:
            return
