"""Whether a deployer may store a spec: its stack, its name, and the grants that its fields need.

An admin may have given a service something for which its stack has no grant. If that is a port or another of
`KEPT_KINDS`, the service keeps it through any update. Any other such setting gives power to whatever program
the container runs. A deployer may then change only how many tasks run and when, or return to an earlier spec
that had the setting too.
"""

import shlex
from collections.abc import Collection, Iterable, Iterator, Sequence
from typing import Any

from msgspec.structs import replace

from swarmpy.model.errors import PermissionDenied
from swarmpy.model.grants import MAX_LENGTH, Grant, effect_of
from swarmpy.model.kinds import REGISTRY
from swarmpy.model.labels import NAMESPACE_LABEL, autoscale
from swarmpy.model.labels.namespaces import PID, Shared, shared_by
from swarmpy.model.labels.routes import Route
from swarmpy.model.labels.snapshots import COMMAND_LABEL
from swarmpy.model.labels.volumes import parse_lenders
from swarmpy.model.lifecycle import TERMINAL
from swarmpy.model.objects import Service, Task, User
from swarmpy.model.specs import FileSpec, NetworkSpec, ServiceSpec, TaskTemplate, service_view
from swarmpy.plan.access import fields, followed_routes
from swarmpy.plan.access.fields import Need
from swarmpy.plan.access.ownership import Owner, specs_of, stack_of
from swarmpy.plan.admission.api_socket import as_admitted
from swarmpy.plan.releases.history import latest
from swarmpy.plan.releases.specs import text_of
from swarmpy.plan.settings.specs import declared_by, with_values
from swarmpy.plan.volumes.anonymous import without_names
from swarmpy.state.cluster_state import ClusterState

KEPT_KINDS = frozenset(
    {"alias", "host", "host-port", "image", "label", "log-driver", "managers", "port", "replicas", "sysctl"}
    | {"ulimit"}
)
NET_RAW = "CAP_NET_RAW"
MAX_LISTED = 40


def check_stack(user: User, stack: str, subject: str) -> None:
    """Raise PermissionDenied unless the user deploys `stack`, which `subject` is or would be a part of."""
    if user.role != "deployer":
        raise PermissionDenied(f"user {user.name} is a {user.role}, and cannot change {subject}")
    if stack not in user.stacks:
        remedy = (
            f"an admin adds a stack to the user with 'swarmpy user update --stack-add STACK {user.name}'"
            if stack
            else f"it lacks the label {NAMESPACE_LABEL}, which a new object gets if named "
            f"{user.stacks[0]}_NAME"
        )
        raise PermissionDenied(
            f"{subject} is not in a stack of user {user.name} ({', '.join(user.stacks)}): {remedy}"
        )


def refusal(stack: str, needs: Sequence[Need], context: str = "") -> PermissionDenied:
    """Return the error that names each field and its grant, and the command that gives them all."""
    listed = "; ".join(limited([describe(need) for need in distinct(needs)]))
    return PermissionDenied(". ".join(filter(None, (listed + context, grant_command(stack, needs)))))


def distinct(needs: Iterable[Need]) -> list[Need]:
    """Return one need for each grant: the first, unless a later one has an objection."""
    by_grant: dict[Grant, Need] = {}
    for need in needs:
        if need.objection or need.grant not in by_grant:
            by_grant[need.grant] = need
    return list(by_grant.values())


def limited(lines: list[str]) -> list[str]:
    """Return as many of the lines as a message lists, and say how many are left out."""
    if len(lines) <= MAX_LISTED:
        return lines
    return [*lines[:MAX_LISTED], f"and {len(lines) - MAX_LISTED} more: only {MAX_LISTED} are listed at once"]


def describe(need: Need) -> str:
    """Say which grant a field needs, and what that would open."""
    effect = need.objection or f"lets the stack {effect_of(need.grant)}"
    setting = (need.preface + need.field)[:400]
    return f"{setting} needs the grant {str(need.grant)[:MAX_LENGTH]}, which {effect}"


def grant_command(stack: str, needs: Sequence[Need]) -> str:
    """Return the sentence with the command that gives the listed grants without an objection, or ""."""
    listed = distinct(needs)[:MAX_LISTED]
    advised = [str(need.grant)[:MAX_LENGTH] for need in listed if not need.objection]
    if not advised:
        return ""
    what = "that" if len(advised) == len(listed) else "the rest"
    return f"An admin can allow {what} with: {shlex.join(['swarmpy', 'grant', 'add', stack, *advised])}"


def check_object(state: ClusterState, user: User, kind: str, spec: NetworkSpec | FileSpec) -> None:
    """Check the spec of a network, secret or config that is new or the user's. Raises PermissionDenied."""
    if found := object_needs(state, user, kind, spec):
        raise refusal(spec.labels[NAMESPACE_LABEL], found)


def object_needs(state: ClusterState, user: User, kind: str, spec: NetworkSpec | FileSpec) -> list[Need]:
    """Return the grants that such a spec lacks. Raises PermissionDenied if no grant would help."""
    stack = spec.labels.get(NAMESPACE_LABEL, "")
    check_stack(user, stack, f"{kind} {spec.name}")
    owner = Owner(state, stack)
    found = fields.needs(owner, spec)
    existing = state.named(REGISTRY[kind], spec.name)
    is_own = existing is not None and stack_of(existing) == stack
    if not (is_own or owner.owns_name(spec.name) or owner.has_grant(Grant(kind, spec.name))):
        found.insert(0, Need(f"a name outside the stack's own ({stack}_NAME)", Grant(kind, spec.name)))
    return found


def check_additions(state: ClusterState, user: User, old: Service | None, spec: ServiceSpec) -> list[Need]:
    """Check what `spec` adds to `old`, and return what both need. Raises PermissionDenied."""
    added, kept = service_needs(state, user, old, spec)
    if added:
        raise refusal(spec.labels[NAMESPACE_LABEL], added)
    return kept


def service_needs(
    state: ClusterState, user: User, old: Service | None, spec: ServiceSpec, declared: Collection[Grant] = ()
) -> tuple[list[Need], list[Need]]:
    """Return two lists of missing grants: those that only `spec` needs, and those that `old` needs too.

    `spec` may be unresolved, and may refer to the `declared` objects that its stack has yet to create. Raises
    PermissionDenied if no grant would help.
    """
    stack = spec.labels.get(NAMESPACE_LABEL, "")
    check_stack(user, stack, f"service {spec.name}")
    owner = Owner(state, stack)
    if old is None and not owner.owns_name(spec.name):
        raise PermissionDenied(
            f"Name: a service of stack {stack} must be named {stack}_NAME, and not as if it were in another "
            f"stack: rename {spec.name}"
        )
    if old is not None and stack_of(old) != stack:
        raise PermissionDenied(
            f"Labels[{NAMESPACE_LABEL}]: only an admin can move a service to another stack"
        )
    given = followed_routes.authorized(state, user, stack)
    _check_catch_all(old, spec, given)
    needed = [need for need in _needs(owner, as_admitted(spec, old)) if need.grant not in declared]
    needed = [need for need in needed if not any(fields.is_for_route(need, route) for route in given)]
    present = _needs(owner, old.view) if old and needed else []
    kept = [need for need in needed if any(_includes(one, need) for one in present)]
    return [need for need in needed if need not in kept], kept


def _needs(owner: Owner, spec: ServiceSpec) -> list[Need]:
    """Return the needs of a spec, and the powers that an admin gave to the services that it borrows from.

    Whoever reads or writes such a service's volumes, or joins its namespaces, could use those powers.
    """
    found = fields.needs(owner, spec)
    lenders = map(owner.state.service_named, parse_lenders(spec.task_template.container.labels))
    for lender in (one for one in lenders if one is not None and stack_of(one) == owner.stack):
        powers = filter(is_powerful, fields.needs(owner, lender.view))
        found += (need._replace(preface=f"to share the volumes of {lender.name}, its ") for need in powers)
    return [*found, *_joined_needs(owner, spec)]


def _joined_needs(owner: Owner, spec: ServiceSpec) -> Iterator[Need]:
    for joined in _joined(owner, spec):
        powers = filter(_passes_to_sharers, fields.needs(owner, joined))
        preface = f"to share the namespaces of {joined.name}, its "
        yield from (need._replace(preface=preface) for need in powers)


def _joined(owner: Owner, spec: ServiceSpec) -> list[ServiceSpec]:
    """Return the specs of the services that `spec` gains access to through shared namespaces.

    These are the services whose namespaces it joins, directly or not, and the services that join its PID
    namespace, because it sees their files and variables there.
    """
    state = owner.state
    found = [spec]
    for current in found:
        others = [state.service_named(_shared(current).owner)]
        if current is spec or PID in _shared(spec).namespaces:
            others += [
                one for one in state.services_joining(current.name) if PID in _shared(one.view).namespaces
            ]
        for service in sorted(filter(None, others), key=lambda one: one.name):
            if stack_of(service) == owner.stack and service.name != spec.name:
                found += [one for one in _possible_specs(state, service) if one not in found]
    return found[1:]


def _possible_specs(state: ClusterState, service: Service) -> list[ServiceSpec]:
    """Return the specs that the service runs, or may come to run without another permission check."""
    live = (task for task in state.tasks_of(service.id) if task.status.state not in TERMINAL)
    previous = [service_view(service.previous_spec)] if _may_roll_back(state, service) else []
    return [*specs_of(service), *_running_specs(service, live), *previous]


def _may_roll_back(state: ClusterState, service: Service) -> bool:
    """Return whether the service's update can still fail and be rolled back.

    Even a completed update can, while its stack's release awaits the verdict on its routes.
    """
    update = service.update
    if update is None or not service.previous_spec:
        return False
    release = latest(state, stack_of(service))
    is_judged = release is not None and release.awaits_verdict and release.created_at <= update.started_at
    return is_judged or update.state in ("updating", "paused")


def _shared(spec: ServiceSpec) -> Shared:
    return shared_by(spec.task_template.container.labels)


def _passes_to_sharers(need: Need) -> bool:
    """Return whether a service that joins another's namespaces gains what `need` allows.

    Ports, routes and DNS names count, because any process in the network namespace can answer on them.
    """
    return is_powerful(need) or need.grant.kind in ("alias", "host", "host-port", "port")


def _check_catch_all(old: Service | None, spec: ServiceSpec, given: list[Route]) -> None:
    """Raise PermissionDenied if the spec adds a route for the host * that no admin has `given`.

    No grant covers a catch-all route, because it gets the requests for other stacks' removed hosts.
    """
    present = {route.address for route in old.view.routes} if old else set()
    present.update(route.address for route in given)
    if any(route.host == "*" and route.address not in present for route in spec.routes):
        raise PermissionDenied("only an admin can add a route for the host *: name the hosts instead")


def check_service(state: ClusterState, user: User, old: Service | None, spec: ServiceSpec) -> None:
    """Check a new service, or the change from `old`'s spec to the resolved `spec`. Raises
    PermissionDenied.
    """
    needed = check_additions(state, user, old, spec)
    powerful = [need for need in needed if is_powerful(need)]
    if old and spec.labels.get(COMMAND_LABEL) not in (None, old.view.labels.get(COMMAND_LABEL)):
        # The command also runs in the tasks of earlier specs, for as long as the update leaves any.
        live = (task for task in state.tasks_of(old.id) if task.status.state not in TERMINAL)
        powerful += _powers(Owner(state, stack_of(old)), old, live)
    if old and powerful and _essence(state, spec) not in _approved(state, old):
        context = (
            ". The service has that from an admin, so a deployer can scale, restart and roll back the "
            "service, but not change it otherwise"
        )
        raise refusal(stack_of(old), powerful, context)


def _includes(present: Need, need: Need) -> bool:
    """Return whether a need that the service already has covers `need`.

    The field is ignored, because a spec as it was sent may have its networks in either of two places.
    """
    is_same = (present.grant, present.detail, present.exact) == (need.grant, need.detail, need.exact)
    return is_same or (need.grant.kind == "replicas" and present.grant.covers(need.grant))


def is_powerful(need: Need) -> bool:
    """Return whether the container's processes can use the setting.

    They cannot use a route's secret, because only the proxies get it.
    """
    return need.grant.kind not in KEPT_KINDS and not (need.grant.kind == "secret" and need.detail)


def _approved(state: ClusterState, service: Service) -> Iterator[Any]:
    """Yield the essence of the specs that the service has had, also with the settings that it has now."""
    kept = state.indexes["release-spec", "object"].get(f"service/{service.name}", {}).values()
    texts = [text_of(one) for one in kept if one.stack == stack_of(service)]
    yield _essence(state, service.view)
    for text in filter(None, (service.previous_spec, *texts)):
        yield _essence(state, service_view(text))
        yield _essence(state, service_view(with_values(text, declared_by(service.view))))


def _essence(state: ClusterState, spec: ServiceSpec) -> tuple[Any, ...]:
    """Return the parts of a spec that decide what a service runs, where, and who reaches it.

    The service's labels are included, because templates can read them.
    """
    template = without_restarts(spec.task_template)
    networks = tuple(  # releases keep networks by name
        replace(one, target=state.networks[one.target].name) if one.target in state.networks else one
        for one in template.networks
    )
    dropped = tuple(name for name in template.container.capability_drop if name != NET_RAW)
    container = replace(template.container, capability_drop=dropped)
    labels = {key: value for key, value in spec.labels.items() if key != autoscale.LABEL}
    return replace(template, networks=networks, container_spec=container), labels, spec.ports


def without_restarts(template: TaskTemplate) -> TaskTemplate:
    """Return the template without the counter that only forces a restart."""
    return replace(template, force_update=0)


def keeps_net_raw_dropped(state: ClusterState, old: Service, desired: ServiceSpec) -> bool:
    """Return whether an admin's deployment must keep NET_RAW dropped, as a deployer's deployment left `old`.

    Otherwise deploying the same file as an admin would replace every task, including the database's.
    """
    stack = stack_of(old)
    new = desired.task_template.container
    named = {name.upper().removeprefix("CAP_") for name in (*new.capability_add, *new.capability_drop)}
    return (
        NET_RAW in old.view.task_template.container.capability_drop
        and not named & {"ALL", "NET_RAW"}
        and any(user.role == "deployer" and stack in user.stacks for user in state.users)
        and not Owner(state, stack).has_grant(Grant("capability", "NET_RAW"))
    )


def check_task_access(state: ClusterState, user: User, task: Task) -> None:
    """Refuse exec in a task that has more than its stack's grants. Raises PermissionDenied."""
    if (service := state.services.get(task.source_id)) is None:
        raise PermissionDenied("the task's service has been removed")
    stack = stack_of(service)
    check_stack(user, stack, f"service {service.name}")
    if powerful := _powers(Owner(state, stack), service, [task]):
        raise refusal(stack, powerful, ". The task has that from an admin, so a deployer cannot enter it")


def _powers(owner: Owner, service: Service, tasks: Iterable[Task]) -> list[Need]:
    """Return the powerful settings that lack a grant, in the service's specs and in its `tasks`.

    The tasks may still run an older spec.
    """
    specs = (*_running_specs(service, tasks), *specs_of(service))
    needed = (need for spec in specs for need in (*fields.needs(owner, spec), *_joined_needs(owner, spec)))
    return [need for need in needed if is_powerful(need)]


def _running_specs(service: Service, tasks: Iterable[Task]) -> list[ServiceSpec]:
    templates = {task.template: without_names(task.view) for task in tasks}.values()
    return [ServiceSpec(name=service.name, task_template=template) for template in templates]
