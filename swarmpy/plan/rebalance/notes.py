"""The lines about rebalancing in `explain`."""

from collections.abc import Iterator
from datetime import UTC, datetime

from swarmpy.model.objects import Service
from swarmpy.model.specs import SECOND
from swarmpy.plan.rebalance import obstacles
from swarmpy.plan.rebalance.planner import held_back
from swarmpy.plan.rebalance.progress import RUNNING, move_states
from swarmpy.plan.volumes.mounts import node_name
from swarmpy.state.cluster_state import ClusterState

MAX_LISTED = 20


def rebalance_notes(_now: int, state: ClusterState, service: Service) -> Iterator[str]:
    """Yield why a rebalance skips the service, and the result or the open moves of its last rebalance."""
    if reason := obstacles.opted_out(service) or held_back(state, service):
        yield f"a rebalance skips this service: {reason}"
    if (status := service.rebalance) is None:
        return
    states = move_states(state, service)
    count = f"{sum(word == 'moved' for _, word in states)} of {len(states)} tasks moved"
    if status.state != RUNNING:
        at = f"{datetime.fromtimestamp(status.completed_at // SECOND, UTC):%Y-%m-%d %H:%M:%S} UTC"
        yield f"rebalance {status.state} at {at}, {count}" + (f": {status.message}" if status.message else "")
        return
    config = service.view.update
    pace = f"{config.parallelism} at a time" if config.parallelism else "all at once"
    yield f"rebalance in progress: {count} ({pace}, {config.delay / SECOND:g} s delay, start-first)"
    for move, word in [pair for pair in states if pair[1] != "moved"][:MAX_LISTED]:
        source = node_name(state, move.source)
        target = node_name(state, move.target)
        yield f"rebalance moves {service.name}.{move.slot} from node {source} to node {target}: {word}"
