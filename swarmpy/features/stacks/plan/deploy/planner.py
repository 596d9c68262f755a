"""The order of a deployment's steps."""

from swarmpy.features.stacks.plan.deploy import (
    addresses,
    binds,
    files,
    inherited,
    jobs,
    namespaces,
    networks,
    recreate,
    services,
)
from swarmpy.features.stacks.plan.deploy.draft import Draft
from swarmpy.features.stacks.plan.deploy.model import Stack, StackError, Step, Survey
from swarmpy.model import commands as c
from swarmpy.model.errors import FailedPrecondition
from swarmpy.model.kinds import SERVICE
from swarmpy.model.lifecycle import TaskState
from swarmpy.model.objects import Service
from swarmpy.model.specs import file_view, service_view
from swarmpy.plan.admission.network import without_removed
from swarmpy.plan.admission.volume import departures
from swarmpy.plan.declaration import AdmitStep
from swarmpy.plan.lookup import forward_auth
from swarmpy.plan.lookup.stacks import owned
from swarmpy.plan.network.host_conflicts import takeover_error
from swarmpy.plan.orchestrator.slots import new_task
from swarmpy.plan.volumes.affinity import contested_volumes
from swarmpy.state.cluster_state import ClusterState


def plan(
    now: int, state: ClusterState, stack: Stack, seed: str, survey: Survey | None = None, *, admit: AdmitStep
) -> list[Step]:
    """Return the steps in submission order. New IDs derive from `seed`. Without `survey`, bind mounts are
    left as they are. Raises StackError.
    """
    stack = addresses.without_skipped(state, stack)
    while True:
        try:
            return _plan(now, state, stack, seed, survey, admit)
        except StackError as error:
            if (reduced := inherited.skipped(state, stack, error.name, error.error.message)) is None:
                raise
            stack = reduced


def _plan(
    now: int, state: ClusterState, stack: Stack, seed: str, survey: Survey | None, admit: AdmitStep
) -> list[Step]:
    bound = binds.resolve(state, stack, survey) if survey else binds.Resolution(stack)
    stack, names = bound.stack, {service_view(spec).name for spec, _ in stack.services}
    draft = Draft(now, without_removed(state), stack, seed, admit)
    for step in bound.directories:
        draft.add(step)
    if stack.is_partial:
        return _add(draft, state, names, bound)
    others = (service for service in owned(state, SERVICE, stack.name) if service.name not in names)
    orphans = [service for service in others if not service.view.is_temporary]
    orphans = [service for service in orphans if not keeps_authenticator(draft, service)]
    if stack.prune:
        for service in orphans:
            draft.admit("service", service.name, "remove", c.RemoveService(service=service.id))
    if stack.recreate:
        recreate.remove_outdated(draft, orphans if stack.prune else [])
    for spec in stack.networks:
        networks.ensure(draft, spec, state)
    for file in stack.files:
        files.ensure(draft, file, names)
    draft.due_steps = jobs.due_steps(state, stack)
    services.deploy(draft, bound.placements)
    if not stack.exact_files:
        _check_host_ports(state, stack)
        namespaces.check_placement(state, draft.state, (service_view(text) for text, _ in stack.services))
    if orphans and not stack.exact_files:
        _check_data_stays(state, draft, orphans)
    files.prune(draft, state)
    networks.list_leftovers(draft)
    if not stack.prune:
        for service in orphans:
            _check_not_renamed(state, draft, service)
            message = "is no longer in the file and keeps running: --prune removes it"
            draft.add(Step("service", service.name, "leave", service.id, remaining=(message,)))
    return draft.steps


def keeps_authenticator(draft: Draft, service: Service) -> bool:
    """If a route's `forward-auth` still names the service, add a step that leaves it running.

    Return whether the step was added.
    """
    stack = draft.stack
    specs = [service_view(text) for text, _ in stack.services]
    routes = (route for spec in specs for route in spec.routes)
    names = (service.name, *(spec.name for spec in specs))
    address = forward_auth.asked(draft.state, stack.name, routes, names).get(service.name)
    if address:
        message = f"keeps running, because route {address} asks it: forward-auth=none on that route ends this"
        draft.add(Step("service", service.name, "leave", service.id, remaining=(message,)))
    return bool(address)


def _check_host_ports(before: ClusterState, stack: Stack) -> None:
    """Refuse a service that would take a port from a program that runs on a node."""
    for spec in (service_view(text) for text, _ in stack.services):
        if error := takeover_error(before, spec):
            raise StackError("service", spec.name, error)


def _add(draft: Draft, state: ClusterState, names: set[str], bound: binds.Resolution) -> list[Step]:
    """Return the steps of a partial stack. A secret or config that another service uses keeps its content."""
    others = (service.requested.view for service in state.services if service.name not in names)
    in_use = {(file.kind, file.name) for spec in others for file in spec.task_template.container.files}
    for spec in draft.stack.networks:
        networks.ensure(draft, spec, state)
    for file in draft.stack.files:
        if (file[0], file_view(file[1]).name) not in in_use:
            files.ensure(draft, file, names)
    services.deploy(draft, bound.placements)
    return draft.steps


def _check_data_stays(before: ClusterState, draft: Draft, orphans: list[Service]) -> None:
    """Refuse to rename a service together with its volume, because it would start empty."""
    current = owned(draft.state, SERVICE, draft.stack.name)
    created = [service for service in current if before.service_named(service.name) is None]
    for service in created:
        try:
            for orphan in orphans:
                departures.check_renamed(before, orphan, service, created)
        except FailedPrecondition as error:
            raise StackError("service", service.name, error) from None


def _check_not_renamed(before: ClusterState, draft: Draft, orphan: Service) -> None:
    """Refuse to leave a service running on a single-writer volume that a new service takes over."""
    live = [task for task in before.tasks_of(orphan.id) if task.desired <= TaskState.RUNNING]
    for service in owned(draft.state, SERVICE, draft.stack.name):
        if before.service_named(service.name) is not None or service.view.is_job:
            continue
        for old in live:
            new = new_task(draft.now, draft.state, service, old.slot_key, origin="stack")
            if names := contested_volumes(draft.state, service, old, new):
                message = (
                    f"it would write to volume {min(names)} together with service {orphan.name}, which is no "
                    "longer in the file: add --prune to remove that service first"
                )
                raise StackError("service", service.name, FailedPrecondition(message))
