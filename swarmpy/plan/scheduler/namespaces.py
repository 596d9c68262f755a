"""The nodes that suit all services of a group that shares namespaces; see docs/design/orchestration.md."""

from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from typing import Literal

from swarmpy.model.lifecycle import TaskState
from swarmpy.model.objects import Service, Task
from swarmpy.model.specs import compact_json, parse_spec
from swarmpy.plan.allocator.attachments import summarize_networks
from swarmpy.plan.lookup.namespaces import partners
from swarmpy.plan.nodes.status import is_active, is_reachable, is_rebooting
from swarmpy.plan.scheduler.capacity import static_misfit
from swarmpy.plan.scheduler.filters import build_node_info, has_capacity, placement_requirements
from swarmpy.plan.volumes import binds, borrowed, kept, replicas
from swarmpy.plan.volumes.homes import home_node_id, is_pinned
from swarmpy.plan.volumes.mounts import node_name
from swarmpy.plan.volumes.waits import listed
from swarmpy.state.cluster_state import ClusterState

Cause = Literal["placement", "data", "preferred"]
_PRECEDENCE: tuple[Cause, ...] = ("placement", "data", "preferred")
CONFLICT_ADVICE = "change their constraints, or bring their data to one node, as with 'swarmpy volume move'"


@dataclass(frozen=True, slots=True)
class Tie:
    """The nodes, by ID, to which a service is limited."""

    service: str
    cause: Cause
    node_ids: frozenset[str]

    @property
    def is_firm(self) -> bool:
        """Whether the service would rather wait than run elsewhere."""
        return self.cause != "preferred"

    def describe(self, state: ClusterState) -> str:
        """Return a phrase such as "db has its data on node w1"."""
        verb = "can run only" if self.cause == "placement" else "has its data"
        names = listed(node_name(state, key) for key in self.node_ids)
        return f"{self.service} {verb} on node {names}" if names else f"{self.service} can run on no node"


@dataclass(frozen=True, slots=True)
class Site:
    """The nodes, by ID, on which a group belongs. `conflict` has ties that no node satisfies together."""

    node_ids: frozenset[str]
    conflict: tuple[Tie, ...] = ()

    def describe_conflict(self, state: ClusterState) -> str:
        """Return what keeps the services apart."""
        return ", and ".join(tie.describe(state) for tie in self.conflict)


def next_task(state: ClusterState, service: Service) -> Task:
    """Return a task that needs what the next one of the service's first slot will."""
    live = (
        one.slot for one in state.tasks_of(service.id) if one.desired <= TaskState.RUNNING and not one.job
    )
    slot = min(live, default=1)
    spec = parse_spec(service.spec)
    template = borrowed.with_borrowed_volumes(state, service, compact_json(spec["TaskTemplate"]))
    return Task(
        id="",
        service_id=service.id,
        service_name=service.name,
        slot=slot,
        template=kept.with_kept_volumes(state, service, slot, template),
        endpoint=compact_json(spec.get("EndpointSpec") or {}),
    )


def ties_of(state: ClusterState, service: Service, task: Task) -> Iterator[Tie]:
    """Yield what limits a task of the service to some nodes."""
    fitting = frozenset(node.id for node in state.nodes if not static_misfit(state, [task], node))
    if len(fitting) < len(state.nodes):
        yield Tie(service.name, "placement", fitting)
    if sites := binds.sites(state, service, task):
        yield Tie(service.name, "data", sites.node_ids)
    if replicated := replicas.mounted_by(state, task):
        yield Tie(service.name, "data", frozenset({replicated[0].node_id}))
    elif home := home_node_id(state, service, task):
        if is_pinned(state, service, task) or is_rebooting(state.nodes.get(home)):
            yield Tie(service.name, "data", frozenset({home}))
        elif _is_available(state, home):
            yield Tie(service.name, "preferred", frozenset({home}))


def group_ties(state: ClusterState, service: Service) -> list[Tie]:
    """Return the ties of the service and its partners."""
    group = (service, *partners(state, service))
    return [tie for one in group for tie in ties_of(state, one, next_task(state, one))]


def narrow(state: ClusterState, ties: Iterable[Tie]) -> Site:
    """Apply the ties by precedence, and pass over each that would leave no node."""
    node_ids = frozenset(state.nodes.rows)
    applied: list[Tie] = []
    conflict: tuple[Tie, ...] = ()
    for tie in sorted(ties, key=lambda one: (_PRECEDENCE.index(one.cause), one.service)):
        if node_ids & tie.node_ids:
            node_ids &= tie.node_ids
            applied.append(tie)
        elif tie.is_firm and not conflict:
            conflict = (*applied, tie) if tie.node_ids else (tie,)
    return Site(node_ids, conflict)


def group_site(state: ClusterState, service: Service) -> Site:
    """Return the nodes on which the service's group belongs.

    If some of them have room for the whole group now, only those are returned.
    """
    site = narrow(state, group_ties(state, service))
    group = (service, *partners(state, service))
    tasks = [next_task(state, one) for one in group]
    available = (key for key in site.node_ids if _is_available(state, key))
    roomy = frozenset(key for key in available if _has_room(state, key, tasks))
    return Site(roomy or site.node_ids, site.conflict)


def _is_available(state: ClusterState, node_id: str) -> bool:
    """Return whether the node is active and not down.

    A node that is only reconnecting counts, so that a change of leader moves nothing.
    """
    node = state.nodes.get(node_id)
    return node is not None and is_reachable(node) and is_active(node)


def _has_room(state: ClusterState, node_id: str, tasks: list[Task]) -> bool:
    """Return whether the tasks fit on the node in place of those that their services have there."""
    networks = summarize_networks(state)
    pairs = [(task, placement_requirements(networks, task.template, task.endpoint)) for task in tasks]
    if not any(one.cpus or one.memory or one.generic or one.ports for _, one in pairs):
        return True
    own = {task.service_id for task in tasks}
    others = [task for task in state.tasks_on(node_id) if task.service_id not in own]
    info = build_node_info(state.nodes[node_id], 0, others)
    for task, required in pairs:
        if not has_capacity(required, info, task.service_id):
            return False
        info.add_task(task, required)
    return True
