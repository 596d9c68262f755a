"""Decides which task receives the traffic for a fixed address while several tasks are allocated that
address.
"""

from collections.abc import Collection

from swarmpy.model.lifecycle import TaskState
from swarmpy.model.network import fixed
from swarmpy.model.objects import Network, Task
from swarmpy.plan.allocator.fixed_addresses import addresses_on
from swarmpy.plan.orchestrator.slots import is_stopped
from swarmpy.state.cluster_state import ClusterState


def outranked(state: ClusterState, network: Network, tasks: Collection[Task]) -> set[str]:
    """Return the IDs of the tasks that must yield their fixed address to another task.

    A task keeps the address while it runs on a reachable node, so that it can finish its requests. If two
    tasks run, the address goes to the one that is not being stopped.
    """
    attachments = (one for task in tasks for one in task.networks if one.network_id == network.id)
    shared = {
        address for one in attachments if one.driver_opts for address in fixed.addresses(one.driver_opts)
    }
    if not shared:
        return set()

    def rank(task: Task) -> tuple[bool, bool, bool, int, str]:
        has_started = task.status.state >= TaskState.STARTING
        is_wanted = task.desired is TaskState.RUNNING
        return not is_stopped(state, task), has_started, is_wanted, task.created_at, task.id

    taken: set[str] = set()
    found = set()
    rivals = (task for task in tasks if not shared.isdisjoint(addresses_on(task, network.id)))
    for task in sorted(rivals, key=rank, reverse=True):
        if taken.isdisjoint(addresses_on(task, network.id)):
            taken.update(addresses_on(task, network.id))
        else:
            found.add(task.id)
    return found
