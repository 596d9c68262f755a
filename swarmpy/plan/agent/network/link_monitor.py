"""Running containers that lost their link to a network: tasks + containers + links -> who lost what.

A link that was swept, or removed by somebody, cannot be given back to a container that runs: the Engine plugs
only at a start. So its task is to fail, and another one takes its place.
What belongs here: the comparison, pure and level-triggered. What does not: looking and remembering
(agent/network/link_monitor.py), stopping the container (plan/agent/tasks/reconcile.py), mending what can be mended (reconcile.py).
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field

from swarmpy.model.dataplane import ObservedLink
from swarmpy.model.lifecycle import TERMINAL, TaskState
from swarmpy.plan.agent.tasks.model import LocalTask

RECHECK_DELAY = 1.0
"""Seconds after which a link that was missed is looked for again: containers and links are not looked at in
one instant, and a look may have begun before the link came."""

LinkKey = tuple[str, str, tuple[str, ...]]
"""A task's id, a network's, and the Engine's endpoints of the container, others after each start."""


@dataclass(frozen=True, slots=True)
class LinkState:
    """All that is known. `containers`: the Engine's endpoints of running containers by task id, as it was at
    `engine_at`; `links` are the kernel's, of a look that began at `links_at`; `missing`: since when places
    have had no link. Times in seconds of any one clock."""

    tasks: Mapping[str, LocalTask]
    containers: Mapping[str, tuple[str, ...]]
    containers_polled_at: float
    links: Mapping[str, ObservedLink]
    links_polled_at: float
    missing_since: Mapping[LinkKey, float] = field(default_factory=dict)


@dataclass(frozen=True, slots=True)
class LinkCheck:
    """`missing` is to be remembered; `lost`: task ids with the networks whose links are surely gone."""

    missing_since: Mapping[LinkKey, float]
    lost: Mapping[str, tuple[str, ...]]


def check_links(now: float, state: LinkState) -> LinkCheck:
    """Compare. A link counts as lost when the Engine was asked again well after it was first missed, and the
    links were looked at after that, and it still is not there."""
    missing = {attachment: state.missing_since.get(attachment, now) for attachment in _missing_links(state)}
    lost: dict[str, tuple[str, ...]] = {}
    for link_key, since in missing.items():
        if since + RECHECK_DELAY <= state.containers_polled_at <= state.links_polled_at:
            lost[link_key[0]] = (*lost.get(link_key[0], ()), link_key[1])
    return LinkCheck(missing, lost)


def _missing_links(state: LinkState) -> list[LinkKey]:
    """Places without a link. Networks whose links are damaged are mended first: their ports may only be out
    of the bridge."""
    missing: list[LinkKey] = []
    for task_id, endpoints in sorted(state.containers.items()):
        local = state.tasks.get(task_id)
        if local is None or not should_run(local):
            continue
        for network in local.assigned.networks:
            observed = state.links.get(network.network_id)
            if (
                observed is not None
                and observed.link is not None
                and observed.plugs.keys().isdisjoint(endpoints)
            ):
                missing.append((task_id, network.network_id, endpoints))
    return missing


def should_run(local: LocalTask) -> bool:
    """Whether the task's container is to run on."""
    stopping = local.unassigned or local.stop_reason or local.assigned.desired >= TaskState.SHUTDOWN
    return not stopping and local.status.state not in TERMINAL


def link_error_message(names: tuple[str, ...]) -> str:
    """Why the task ends, for whoever reads its status."""
    subject = (
        f"link to network {names[0]} is" if len(names) == 1 else f"links to networks {', '.join(names)} are"
    )
    return f"the container's {subject} gone from this node, and only a new container can be given one"
