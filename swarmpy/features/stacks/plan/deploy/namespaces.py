"""A deployment's part in keeping the services that share namespaces on one node."""

from collections.abc import Iterable

from swarmpy.features.stacks.plan.deploy.bind_placement import ServiceBinds
from swarmpy.features.stacks.plan.deploy.model import StackError
from swarmpy.model.errors import FailedPrecondition
from swarmpy.model.lifecycle import TaskState
from swarmpy.model.specs import ServiceSpec
from swarmpy.plan.constraints import node_matches
from swarmpy.plan.lookup.namespaces import shared_in
from swarmpy.plan.scheduler.namespaces import CONFLICT_ADVICE, group_ties, narrow
from swarmpy.state.changes import Put
from swarmpy.state.cluster_state import ClusterState


def _groups(specs: Iterable[ServiceSpec]) -> list[list[ServiceSpec]]:
    """Return the specs that share namespaces, group by group."""
    by_name = {spec.name.lower(): spec for spec in specs}
    groups: dict[str, list[ServiceSpec]] = {}
    for spec in by_name.values():
        chain = [spec.name.lower()]
        while (owner := shared_in(by_name[chain[-1]].task_template).owner.lower()) in by_name.keys() - chain:
            chain.append(owner)
        groups.setdefault(chain[-1], []).append(spec)
    return [group for group in groups.values() if len(group) > 1]


def favour_one_node(state: ClusterState, specs: Iterable[ServiceSpec], binds: list[ServiceBinds]) -> None:
    """For each group that shares namespaces, favour the nodes on which all of its services can run.

    The group's new bind sources are then created on such a node.
    """
    for group in _groups(specs):
        members = [one for one in binds if one.spec in group]
        wishes = []
        for spec in group:
            expressions = spec.task_template.placement.constraints
            wishes.append({node.id for node in state.nodes if node_matches(expressions, node)})
        for service in filter(None, (state.service_named(spec.name) for spec in group)):
            tasks = state.tasks_of(service.id)
            wishes.append({task.node_id for task in tasks if task.status.state is TaskState.RUNNING})
        wishes += [nodes for one in members for nodes in one.nodes_with_content()]
        favoured = set(state.nodes.rows)
        for nodes in wishes:
            favoured = favoured & nodes or favoured
        for one in members:
            one.favoured = favoured


def check_placement(before: ClusterState, after: ClusterState, specs: Iterable[ServiceSpec]) -> None:
    """Refuse a deployment that leaves a group without a node. Raises StackError."""
    for group in _groups(specs):
        names = [spec.name for spec in group]
        services = filter(None, map(after.service_named, names))
        released = after.with_changes([Put(one.requested, "") for one in services], at=after.at)
        if (conflict := _conflict(released, names[0])) and conflict != _conflict(before, names[0]):
            message = f"services that share namespaces run on one node, but {conflict}: {CONFLICT_ADVICE}"
            raise StackError("service", names[0], FailedPrecondition(message))


def _conflict(state: ClusterState, name: str) -> str:
    """Return why the service's group fits on no single node, or "".

    Constraints and data are checked separately. A constraint that excludes a volume's node is not a conflict,
    because the volume then moves.
    """
    service = state.service_named(name)
    ties = [tie for tie in group_ties(state, service) if tie.node_ids] if service else []
    for cause in ("placement", "data"):
        site = narrow(state, (tie for tie in ties if tie.cause == cause))
        if site.conflict:
            return site.describe_conflict(state)
    return ""
