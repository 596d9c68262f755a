"""`--recreate`: removes the networks and services whose changes no update can apply.

The rest of the plan then creates them as missing objects. Named volumes outlive a service, and a service with
an anonymous volume is refused, so no volume is deleted.
"""

from collections.abc import Iterable
from dataclasses import replace

from swarmpy.features.stacks.plan.deploy import addresses
from swarmpy.features.stacks.plan.deploy.draft import Draft
from swarmpy.features.stacks.plan.deploy.model import StackError
from swarmpy.features.stacks.plan.deploy.networks import changed_settings
from swarmpy.model import commands as c
from swarmpy.model.errors import FailedPrecondition
from swarmpy.model.kinds import NETWORK, SERVICE
from swarmpy.model.lifecycle import holds_resources
from swarmpy.model.objects import Network, Service, Task
from swarmpy.model.specs import NetworkSpec, network_view, service_view
from swarmpy.plan.nodes.status import is_reachable
from swarmpy.plan.volume_lifecycle.image_volumes import unkept_data
from swarmpy.plan.volumes.mounts import node_name
from swarmpy.state.changes import Delete


def remove_outdated(draft: Draft, pruned: Iterable[Service]) -> None:
    """Add the steps that remove the services, and then the networks. Raises StackError."""
    desired = {view.name: view for text, _ in draft.stack.services if (view := service_view(text))}
    reasons: dict[str, str] = {}
    for name, view in desired.items():
        old = draft.find_owned(SERVICE, name)
        if old is not None and old.view.mode.api_name != view.mode.api_name:
            reasons[name] = f"its mode changes from {old.view.mode.api_name} to {view.mode.api_name}"
    outdated: dict[str, tuple[Network, list[str]]] = {}
    for spec in map(network_view, draft.stack.networks):
        network = draft.find_owned(NETWORK, spec.name)
        if network and (changed := _changes(draft, network, spec)):
            outdated[network.id] = (network, changed)
            for service in draft.state.services_using(NETWORK, [network.id]):
                if service.name not in desired:
                    message = (
                        f"cannot recreate it: service {service.name}, which is not in the file, uses it; "
                        "remove that service, or take it off the network"
                    )
                    raise StackError("network", network.name, FailedPrecondition(message))
                reasons.setdefault(service.name, f"network {network.name} is recreated")
    for name, reason in sorted(reasons.items()):
        service = draft.replaced[name] = draft.find_owned(SERVICE, name)
        _check_removable(draft, service)
        draft.admit("service", name, "remove", c.RemoveService(service=service.id))
        draft.amend(notes=(f"it is stopped and created again, because {reason}",))
    if reasons or outdated:
        _await_tasks(draft, [*pruned, *draft.replaced.values()])
    for network, changed in outdated.values():
        draft.admit("network", network.name, "remove", c.RemoveNetwork(network=network.id))
        draft.amend(notes=(f"it is created again, because its settings change ({', '.join(changed)})",))
        draft.state = draft.state.with_changes([Delete("network", network.id)])


def _changes(draft: Draft, network: Network, spec: NetworkSpec) -> list[str]:
    """Return the changes that need a new network, including a fixed address that moves to another service."""
    changed = changed_settings(network, spec)
    return [*changed, "fixed addresses"] if addresses.are_taken(draft, network) else changed


def _await_tasks(draft: Draft, removed: list[Service]) -> None:
    """Make later steps wait for the removed services' tasks, so that none shares a volume with a new task."""
    tasks = [task for service in removed for task in draft.state.tasks_of(service.id)]
    awaited = {service.id for service in removed} - {t.service_id for t in tasks if _is_stranded(draft, t)}
    draft.state = draft.state.with_changes(Delete("task", t.id) for t in tasks if t.service_id in awaited)
    draft.steps = [replace(step, awaits_tasks=step.id in awaited) for step in draft.steps]
    draft.stage += 1


def _is_stranded(draft: Draft, task: Task) -> bool:
    """Return whether the task may be running on a node that cannot be told to stop it."""
    node = draft.state.nodes.get(task.node_id)
    return node is not None and holds_resources(task.status.state) and not is_reachable(node)


def _check_removable(draft: Draft, service: Service) -> None:
    for task in draft.state.tasks_of(service.id):
        node = node_name(draft.state, task.node_id)
        problem = ""
        if _is_stranded(draft, task):
            problem = f"node {node} is down and may still run its task; bring the node back, or remove it"
        elif task.status.container_id and (paths := sorted(unkept_data(draft.state, task))):
            problem = (
                f"that would delete its anonymous volume at {paths[0]} on node {node}; save what you need "
                f"from it, run 'swarmpy service rm {service.name}', and deploy again"
            )
        if problem:
            raise StackError("service", service.name, FailedPrecondition(f"cannot recreate it: {problem}"))
