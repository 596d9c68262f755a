"""Admission checks of placement: errors if no node could ever run a spec, and warnings if none can now."""

import ipaddress
from collections.abc import Iterator

from swarmpy.model.errors import FailedPrecondition, InvalidArgument
from swarmpy.model.lifecycle import Role, TaskState
from swarmpy.model.objects import Service
from swarmpy.model.specs import ServiceSpec
from swarmpy.plan import constraints, engine_versions
from swarmpy.plan.constraints import Constraint
from swarmpy.plan.nodes.eligibility import is_eligible
from swarmpy.plan.orchestrator.modes.registry import mode_of
from swarmpy.plan.orchestrator.slots import new_task
from swarmpy.plan.scheduler import capacity
from swarmpy.state.cluster_state import ClusterState

_ROLES = frozenset(role.api_name for role in Role)


def check_satisfiable(old: Service | None, spec: ServiceSpec) -> None:
    """Raise InvalidArgument if no node could ever satisfy the constraints. A change that adds none is
    always admitted, so that a service stored with such a spec can still be scaled and repaired.
    """
    expressions = spec.task_template.placement.constraints
    if old is not None and set(expressions) <= set(old.view.task_template.placement.constraints):
        return
    if reason := next(_impossibilities(constraints.parse_all(expressions) or ()), ""):
        raise InvalidArgument(f"no node can ever satisfy {reason}")


def check_engines(state: ClusterState, old: Service | None, spec: ServiceSpec) -> None:
    """Raise FailedPrecondition if every node's Engine would drop a setting of the tasks. A service that
    has it already can still be changed in ways that replace no task.
    """
    need = engine_versions.needed(spec.task_template.container)
    if need is None or not state.nodes or (old is not None and old.view.task_template == spec.task_template):
        return
    if all(engine_versions.is_older(node.description.engine_version, need.version) for node in state.nodes):
        raise FailedPrecondition(f"{need}, which no node has: upgrade one, or remove that setting")


def _impossibilities(parsed: tuple[Constraint, ...]) -> Iterator[str]:
    by_key: dict[str, list[Constraint]] = {}
    for one in parsed:
        if correction := constraints.suggest_correction(one):
            yield f"the constraint {one}: {correction}"
        else:
            by_key.setdefault(_canonical_key(one.key), []).append(one)
    for one in by_key.get("node.role", ()):
        if one.equal and one.value.lower() not in _ROLES:
            yield f"the constraint {one}: the role must be manager or worker"
    if {one.value.lower() for one in by_key.get("node.role", ()) if not one.equal} >= _ROLES:
        yield "both node.role!=manager and node.role!=worker: remove one of them"
    for key, group in by_key.items():
        # If any two conflict, one of them is the most specific equality.
        required = max((one for one in group if one.equal), key=_specificity, default=None)
        for other in group:
            if required is not None and _excludes(key, required, other):
                yield f"both {required} and {other}: a node must meet all constraints, so remove one of them"


def _canonical_key(key: str) -> str:
    """Lower-case the key, except for a label's name."""
    for prefix in (constraints.NODE_LABEL_PREFIX, constraints.ENGINE_LABEL_PREFIX):
        if key.lower().startswith(prefix):
            return prefix + key[len(prefix) :]
    return key.lower()


def _specificity(one: Constraint) -> int:
    return ipaddress.ip_network(one.value, strict=False).prefixlen if one.key.lower() == "node.ip" else 0


def _excludes(key: str, required: Constraint, other: Constraint) -> bool:
    """Return whether every node that meets the equality `required` fails `other`."""
    if key == "node.id":
        wanted, listed = (set(one.value.lower().split("|")) for one in (required, other))
        return wanted.isdisjoint(listed) if other.equal else wanted <= listed
    if key != "node.ip":
        return (required.value.lower() == other.value.lower()) != other.equal
    inner, outer = (ipaddress.ip_network(one.value, strict=False) for one in (required, other))
    contained = inner.network_address in outer and inner.broadcast_address in outer
    return contained != other.equal


def placement_warnings(state: ClusterState, old: Service | None, new: Service) -> Iterator[str]:
    """Warn if the nodes cannot run all tasks now, or have no room for the overlap of a start-first update."""
    mode = mode_of(new)
    if not state.nodes:
        return
    nodes = list(state.nodes)
    if mode.per_node:
        eligible = [node for node in nodes if is_eligible(new, node) and node.view.availability == "active"]
        nodes = eligible or nodes
        wanted = len(eligible) or 1
    else:
        wanted = new.view.replicas if mode.rolling else min(1, *new.view.mode.job_counts)
    if not wanted:
        return
    sample = new_task(state.at, state, new, nodes[0].id if mode.per_node else 1, origin="estimate")
    own = [task for task in state.tasks_of(new.id) if task.desired <= TaskState.RUNNING]
    replaced = old is not None and old.spec_version != new.spec_version
    # Tasks that stay on paused nodes need no room elsewhere.
    if not replaced and not mode.per_node:
        hosts = (state.nodes.get(task.node_id) for task in own)
        wanted -= sum(node is not None and node.view.availability == "pause" for node in hosts)
    room = capacity.estimate(
        state,
        sample,
        wanted,
        nodes,
        lambda task: task.service_id == new.id or task.desired > TaskState.RUNNING,
    )
    if room.count < wanted:
        what = f"only {room.count} of {wanted} tasks fit on the nodes" if room.count else "no node can run it"
        yield (
            f"service {new.name}: {what} at present ({room.reason}); tasks will wait until a node fits: "
            f"see 'swarmpy explain {new.name}'"
        )
    elif replaced and own and mode.rolling and new.update_order == "start-first":
        spare = wanted if mode.per_node else 1
        room = capacity.estimate(state, sample, spare, nodes, lambda task: task.desired > TaskState.RUNNING)
        if room.count < spare:
            yield (
                f"service {new.name}: there is no room to start a new task beside the old one "
                f"({room.reason}), so the old task will be stopped first, despite the order start-first"
            )
