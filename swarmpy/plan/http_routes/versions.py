"""The versions of a routed service's tasks, by which proxies give a page the assets of its own version."""

import hashlib
from collections.abc import Sequence

from msgspec.structs import replace

from swarmpy.model.lifecycle import NodeState, TaskState
from swarmpy.model.network.tables import Endpoint
from swarmpy.model.objects import Service, Task
from swarmpy.plan.orchestrator.slots import is_dirty
from swarmpy.plan.orchestrator.update_failures import is_updating
from swarmpy.state.cluster_state import ClusterState


def versioned_endpoints(
    state: ClusterState, service: Service, endpoints: Sequence[Endpoint]
) -> list[Endpoint]:
    """Return those of a service's endpoints that get a `version`. There are none unless it has several.

    A version counts once its first task is starting, so that every proxy knows of it before any uses it.
    """
    pairs = [(one, state.tasks[one.id]) for one in endpoints]
    if not any(is_dirty(service, task, state.nodes.get(task.node_id)) for _, task in pairs):
        return []
    found = []
    for endpoint, task in pairs:
        if task.is_canary and not (service.active_canary and service.active_canary.percent):
            continue  # it gets only previews, which choose their version themselves
        if endpoint.serving or endpoint.canary or _is_coming(service, task):
            found.append(replace(endpoint, version=_version(task)))
        elif _can_stand_by(state, task):
            found.append(replace(endpoint, version=_version(task), standby=True))
    return found if len({one.version for one in found}) > 1 else []


def _version(task: Task) -> str:
    """Return a short name for the task's version, derived from its template.

    The spec version would not do, because scaling raises it. Clients see this name, so it is salted.
    """
    return hashlib.blake2b(f"{task.service_id}{task.template}".encode(), digest_size=4).hexdigest()


def _is_coming(service: Service, task: Task) -> bool:
    is_starting = task.desired <= TaskState.RUNNING and task.status.state < TaskState.RUNNING
    return is_starting and not task.only_pulls and (task.is_canary or is_updating(service))


def _can_stand_by(state: ClusterState, task: Task) -> bool:
    is_running = task.desired is TaskState.RUNNING and task.status.state is TaskState.RUNNING
    is_reachable = state.nodes[task.node_id].status.state in (NodeState.READY, NodeState.UNKNOWN)
    return is_running and is_reachable and not task.is_canary
