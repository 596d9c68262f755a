"""The scaling decision: from usage samples and their recent history to a replica count.

Demand is the number of tasks at which the service's total usage would meet the target. It does not depend on
how many tasks run, so tasks that are pending or starting do not drive the count up further.
"""

import math
from dataclasses import dataclass

from swarmpy.model.commands import AutoscaleService
from swarmpy.model.labels.autoscale import Policy
from swarmpy.model.lifecycle import TaskState
from swarmpy.model.objects import AutoscaleStatus, Service, Task
from swarmpy.model.specs import SECOND
from swarmpy.model.streams.usage import Sample, Usage
from swarmpy.plan.lookup.autoscale_policy import NANO_CPUS_PER_CORE, TOLERANCE, Target, targets
from swarmpy.plan.orchestrator.slots import is_dirty
from swarmpy.plan.orchestrator.update import PAUSED_STATES
from swarmpy.plan.orchestrator.update_failures import is_updating
from swarmpy.state.cluster_state import ClusterState

ACTIVE, PAUSED, LIMITED = "active", "paused", "limited"
MAX_INTERVAL = 10 * SECOND
MAX_GAP = 30 * SECOND
"""The longest time without an observation after which the earlier ones still count."""
MIN_STEP_UP = 4
"""One step up may double the count, or add this many replicas if that is more."""


@dataclass(frozen=True, slots=True)
class Observation:
    """The demand at one time, and the usage of the resource that determined it, in words."""

    at: int
    demand: float
    usage: str


@dataclass(frozen=True, slots=True)
class History:
    """A service's observations, oldest first, and the targets that they were measured against."""

    observations: tuple[Observation, ...] = ()
    targets: tuple[Target, ...] = ()


def sample_interval(policy: Policy) -> int:
    """Return the time between observations, in ns."""
    return min(MAX_INTERVAL, policy.window // 5)


def running_tasks(state: ClusterState, service: Service) -> list[Task]:
    """Return the tasks whose usage counts."""
    return [
        task
        for task in state.tasks_of(service.id)
        if task.desired is TaskState.RUNNING and task.status.state is TaskState.RUNNING
    ]


def decide(
    now: int, state: ClusterState, service: Service, policy: Policy, usage: Usage, history: History
) -> tuple[AutoscaleService | None, History]:
    """Return the command to submit if the count or the status changes, and the history for the next call."""
    replicas = service.view.replicas
    tasks = running_tasks(state, service)
    if service.active_canary:
        return _command(service, replicas, PAUSED, "a canary is running"), History()
    if service.update is not None and service.update.state in PAUSED_STATES:
        return _command(service, replicas, PAUSED, "the update is paused; update or roll back"), History()
    if is_updating(service) or any(is_dirty(service, task, state.nodes.get(task.node_id)) for task in tasks):
        return _command(service, replicas, PAUSED, "a rollout is in progress"), History()
    if reason := _missing_metrics(state, tasks, usage):
        return _command(service, replicas, PAUSED, reason), history
    samples = [usage.samples[task.id] for task in tasks if task.id in usage.samples]
    wanted = tuple(targets(service.view, policy))
    latest = max((_observe(now, target, samples) for target in wanted), key=lambda item: item.demand)
    earlier = history.observations
    if history.targets != wanted or (earlier and now - earlier[-1].at > MAX_GAP):
        earlier = ()
    observations = (*earlier, latest)
    history = History(_covering(observations, policy.window) or observations, wanted)
    return _command(service, *_choose(service, policy, history.observations)), history


def _choose(service: Service, policy: Policy, observations: tuple[Observation, ...]) -> tuple[int, str, str]:
    """Return the replica count, state and reason.

    Scaling up follows the lowest recent demand, and scaling down follows the peak demand in the window.
    """
    replicas = service.view.replicas
    status = service.autoscale or AutoscaleStatus()
    if policy.clamp(replicas) != replicas:
        return policy.clamp(replicas), ACTIVE, "the count was outside min and max"
    since_scaling = tuple(item for item in observations if item.at > status.scaled_at)
    if recent := _covering(since_scaling, 2 * sample_interval(policy)):
        lowest = min(recent, key=lambda item: item.demand)
        if lowest.demand > replicas * (1 + TOLERANCE):
            if replicas == policy.max:
                return replicas, LIMITED, "usage is above the target, but the count is at max"
            step = max(replicas, MIN_STEP_UP)
            return policy.clamp(min(_tasks_for(lowest), replicas + step)), ACTIVE, lowest.usage
    if window := _covering(observations, policy.window):
        peak = max(window, key=lambda item: item.demand)
        if peak.demand < replicas * (1 - TOLERANCE) and (count := policy.clamp(_tasks_for(peak))) < replicas:
            return count, ACTIVE, f"at the peak of the window, {peak.usage}"
    return replicas, ACTIVE, ""


def _tasks_for(observation: Observation) -> int:
    return math.ceil(round(observation.demand, 2))  # so that a rounding error adds no task


def _covering(observations: tuple[Observation, ...], span: int) -> tuple[Observation, ...]:
    """Return the shortest run of latest observations that covers `span`, or () if even all of them do not."""
    old = [index for index, item in enumerate(observations) if item.at <= observations[-1].at - span]
    return observations[old[-1] :] if old else ()


def _missing_metrics(state: ClusterState, tasks: list[Task], usage: Usage) -> str:
    """Return why the samples cannot be used, or "".

    A task without a sample on a healthy node is no obstacle, because that task has just ended.
    """
    unsampled = [task for task in tasks if task.id not in usage.samples]
    failed = {task.node_id for task in unsampled} & usage.missing.keys()
    names = sorted(node.hostname for key in failed if (node := state.nodes.get(key)))
    if names:
        return f"metrics are missing from node {', '.join(names)}; `swarmpy stats` shows why"
    return "no task is running" if len(unsampled) == len(tasks) else ""


def _observe(now: int, target: Target, samples: list[Sample]) -> Observation:
    total = sum(
        sample.cores * NANO_CPUS_PER_CORE if target.resource == "cpu" else sample.counters.memory_bytes
        for sample in samples
    )
    percent = 100 * total / target.base
    tasks = "1 task" if len(samples) == 1 else f"{len(samples)} tasks"
    usage = f"{target.resource} averaged {percent / len(samples):.0f}% on {tasks} (target {target.percent}%)"
    return Observation(now, percent / target.percent, usage)


def _command(service: Service, replicas: int, state: str, reason: str) -> AutoscaleService | None:
    status = service.autoscale or AutoscaleStatus()
    if (replicas, state, reason) == (service.view.replicas, status.state, status.reason):
        return None
    return AutoscaleService(
        service=service.id, version=service.version, replicas=replicas, state=state, reason=reason
    )
