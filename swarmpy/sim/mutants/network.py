"""Planted bugs in address allocation, network tables, load balancing and kernel programming."""

from collections.abc import Generator
from typing import Any

from swarmpy.agent.network import reconciler
from swarmpy.agent.network.engine_networks import EngineNetworks
from swarmpy.agent.network.links import apply_forwarding
from swarmpy.agent.network.pending_endpoints import PendingEndpoints
from swarmpy.agent.network.reconciler import NetworkReconciler
from swarmpy.agent.node_network import NodeNetwork
from swarmpy.manager.dispatcher.table_cache import NetworkSync, TableCache
from swarmpy.model.lifecycle import TERMINAL, TaskState
from swarmpy.model.messages import NetworkUpdates
from swarmpy.model.network import addressing
from swarmpy.plan.agent.network import local_tables, paths, reconcile
from swarmpy.plan.agent.tasks import readiness
from swarmpy.plan.allocator import addresses, ports
from swarmpy.plan.network import draining, tables
from swarmpy.sim.mutants.base import Patch, bug

BENIGN_FAULTS = ("events-lost",)
"""Faults that leave every machine stable, so that the network checks apply."""


@bug(
    "address-reused",
    "an address is reallocated while its task is still stopping",
    scenario="cluster",
    faults=BENIGN_FAULTS,
)
def _address_reused() -> list[Patch]:
    original = addresses.used_addresses

    def mutated(state: Any, network: Any) -> set[str]:
        stopping = {
            addressing.strip_prefix(address)
            for task in (state.task_map_in(network.id) or {}).values()
            if task.desired > TaskState.RUNNING and task.status.state not in TERMINAL
            for attachment in task.networks
            for address in attachment.addresses
        }
        found: set[str] = original(state, network) - stopping
        return found

    return [(addresses, "used_addresses", mutated)]


@bug("neighbour-forgotten", "an agent programs only the first of several new neighbors", scenario="cluster",
     faults=BENIGN_FAULTS)  # fmt: skip
def _neighbour_forgotten() -> list[Patch]:
    original = NetworkReconciler._apply

    async def mutated(self: NetworkReconciler, action: reconcile.Action) -> None:
        if isinstance(action, reconcile.UpdateForwarding) and len(action.add) > 1:
            partial_action = reconcile.UpdateForwarding(action.network_id, action.add[:1], action.remove)
            await self.ports.overlay.update_neighbors(
                action.network_id, partial_action.add, partial_action.remove
            )
            links = self.links.cached
            if links is not None and action.network_id in links:
                links[action.network_id] = apply_forwarding(links[action.network_id], action)
        else:
            await original(self, action)

    return [(NetworkReconciler, "_apply", mutated)]


@bug(
    "dead-backend-kept",
    "a task stays in load balancing until it has stopped",
    scenario="cluster",
    faults=BENIGN_FAULTS,
)
def _dead_backend_kept() -> list[Patch]:
    def mutated(state: Any, tasks: Any) -> frozenset[str]:
        return frozenset(task.id for task in tasks if task.status.state == TaskState.RUNNING)

    return [(tables, "serving_tasks", mutated)]


@bug(
    "starting-in-traffic",
    "a task receives traffic before it is healthy",
    scenario="cluster",
    faults=BENIGN_FAULTS,
)
def _starting_in_traffic() -> list[Patch]:
    original = tables.serving_tasks

    def mutated(state: Any, tasks: Any) -> frozenset[str]:
        tasks = list(tasks)
        early = {task.id for task in tasks if task.status.state == TaskState.STARTING}
        return original(state, tasks) | early

    return [(tables, "serving_tasks", mutated)]


@bug(
    "acknowledged-unread",
    "an agent acknowledges network tables before programming them",
    scenario="cluster",
    faults=("slow-rules",),
)
def _acknowledged_unread() -> list[Patch]:
    original = NetworkReconciler.update_tables

    def mutated(self: NetworkReconciler, message: NetworkUpdates) -> None:
        original(self, message)
        self._on_applied(message.seq)

    return [(NetworkReconciler, "update_tables", mutated)]


@bug(
    "no-drain",
    "a task is stopped without waiting for the drain delay",
    scenario="cluster",
    faults=BENIGN_FAULTS,
)
def _no_drain() -> list[Patch]:
    return [(draining, "remaining_wait", lambda now, draining, unacked: 0.0)]


@bug(
    "joining-swept",
    "links of a starting container are garbage-collected",
    scenario="cluster",
    faults=BENIGN_FAULTS,
)
def _joining_swept() -> list[Patch]:
    return [
        (PendingEndpoints, "endpoints", lambda self, now: frozenset()),
        (reconciler, "starting_endpoints", lambda links, tasks, complete: frozenset()),
    ]


@bug("cut-off-kept", "a container keeps running after losing a network link", scenario="cluster",
     faults=("link-removed",))  # fmt: skip
def _cut_off_kept() -> list[Patch]:
    return [(NodeNetwork, "link_errors", lambda self: {})]


@bug(
    "node-forgotten",
    "a node is sent the table of only one of its networks",
    scenario="cluster",
    faults=BENIGN_FAULTS,
)
def _node_forgotten() -> list[Patch]:
    original = TableCache.networks_of
    return [(TableCache, "networks_of", lambda self, node_id: original(self, node_id)[:1])]


@bug("stale-tables", "an agent gets no full network sync in a new session",
     scenario="cluster", faults=("resets", "sessions-cut", "reset-all"))  # fmt: skip
def _stale_tables() -> list[Patch]:
    original = NetworkSync.next_update

    def mutated(
        self: NetworkSync, cache: Any, node_id: str, seq: int, *, full: bool
    ) -> Generator[None, None, NetworkUpdates | None]:
        message = yield from original(self, cache, node_id, seq, full=full)
        if message is None or not full or self.applied_version:
            return message
        return NetworkUpdates(seq=seq, full=False, deltas=message.deltas[:0], removed=())

    return [(NetworkSync, "next_update", mutated)]


@bug("unwired-traffic", "a task is reported running before its namespace is programmed", scenario="cluster",
     faults=("slow-rules",))  # fmt: skip
def _unwired_traffic() -> list[Patch]:
    async def mutated(self: NetworkReconciler, task_id: str, path: str) -> None:
        return None

    return [
        (NetworkReconciler, "is_ready", lambda self, task_id: True),
        (NetworkReconciler, "_preprogram", mutated),
    ]


@bug(
    "unlistening-traffic",
    "a task is reported running before it listens on its ports",
    scenario="cluster",
    faults=BENIGN_FAULTS,
)
def _unlistening_traffic() -> list[Patch]:
    return [(readiness, "missing_ports", lambda *_: (frozenset(), 0.0))]


@bug("port-twice", "a port is published by two services", scenario="cluster", faults=BENIGN_FAULTS)
def _port_twice() -> list[Patch]:
    return [(ports, "_check_conflict", lambda port, taken: None)]


@bug("flushed-unseen", "an agent never checks its load balancers for drift", scenario="cluster",
     faults=("rules-flushed",))  # fmt: skip
def _flushed_unseen() -> list[Patch]:
    async def mutated(self: NetworkReconciler, *, full: bool) -> None:
        return None

    return [(NetworkReconciler, "_verify", mutated)]


@bug(
    "engine-network-kept",
    "Engine networks remain after their cluster networks are removed",
    scenario="cluster",
    faults=BENIGN_FAULTS,
)
def _engine_network_kept() -> list[Patch]:
    async def mutated(self: EngineNetworks, needed: Any) -> None:
        self.stale = False

    return [(EngineNetworks, "prune", mutated)]


@bug("ipv6-unreturned", "a container has no IPv6 return route to routing mesh clients", scenario="cluster",
     faults=BENIGN_FAULTS)  # fmt: skip
def _ipv6_unreturned() -> list[Patch]:
    original = local_tables._return_routes
    return [(local_tables, "_return_routes", lambda table, ipv6: original(table, ipv6=False))]


@bug(
    "targets-together",
    "the routing mesh sends to old tasks on the new target port",
    scenario="cluster",
    faults=BENIGN_FAULTS,
)
def _targets_together() -> list[Patch]:
    return [(local_tables, "_target_port", lambda port, endpoint: port.target)]


@bug("paths-not-probed", "every overlay path counts as working", scenario="paths")
def _paths_not_probed() -> list[Patch]:
    return [(paths, "result_of", lambda *_: None)]


@bug("path-judged-at-once", "one round of lost probes breaks an overlay path", scenario="paths")
def _path_judged_at_once() -> list[Patch]:
    return [(paths, "FAILED_ROUNDS", 1)]
