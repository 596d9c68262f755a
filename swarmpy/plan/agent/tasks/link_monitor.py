"""Detection of running containers that have lost a network link. Pure and level-triggered.

The Engine attaches endpoints only at start, so a removed veth pair cannot be restored. The task must fail and
be replaced.
"""

from collections.abc import Mapping
from dataclasses import dataclass, field

from swarmpy.model.lifecycle import TERMINAL, TaskState
from swarmpy.model.network.dataplane import ObservedLink
from swarmpy.plan.agent.tasks.model import LocalTask

RECHECK_DELAY = 1.0
"""Seconds before a missing link is checked again. Containers and links are not polled atomically, and a poll
may have begun before the link was created.
"""

LinkKey = tuple[str, str, tuple[str, ...]]
"""(task ID, network ID, the container's endpoint IDs). The endpoint IDs change with each start."""


@dataclass(frozen=True, slots=True)
class LinkState:
    """The input of `check_links`. Times are seconds on one clock.

    `containers` maps task IDs to the endpoint IDs of their running containers. `links` holds the kernel's
    links by network ID. The `*_polled_at` fields are when those polls began. `missing_since` is when each
    link was first found missing.
    """

    tasks: Mapping[str, LocalTask]
    containers: Mapping[str, tuple[str, ...]]
    containers_polled_at: float
    links: Mapping[str, ObservedLink]
    links_polled_at: float
    missing_since: Mapping[LinkKey, float] = field(default_factory=dict)


@dataclass(frozen=True, slots=True)
class LinkCheck:
    """`missing_since` is the state for the next check. `lost` maps task IDs to the networks they lost."""

    missing_since: Mapping[LinkKey, float]
    lost: Mapping[str, tuple[str, ...]]


def check_links(now: float, state: LinkState) -> LinkCheck:
    """Return the missing and the lost links.

    A link is lost if it is still missing after a container poll at least `RECHECK_DELAY` after it was first
    missed, followed by a link poll.
    """
    missing = {attachment: state.missing_since.get(attachment, now) for attachment in _missing_links(state)}
    lost: dict[str, tuple[str, ...]] = {}
    for link_key, since in missing.items():
        if since + RECHECK_DELAY <= state.containers_polled_at <= state.links_polled_at:
            lost[link_key[0]] = (*lost.get(link_key[0], ()), link_key[1])
    return LinkCheck(missing, lost)


def _missing_links(state: LinkState) -> list[LinkKey]:
    """Return the attachments that have no veth pair.

    Damaged networks are skipped until repaired, because their ports may only be detached from the bridge.
    """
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
    """Return whether the task's container should keep running."""
    stopping = local.unassigned or local.stop_reason or local.assigned.desired >= TaskState.SHUTDOWN
    return not stopping and local.status.state not in TERMINAL


def link_error_message(names: tuple[str, ...]) -> str:
    """Return the task error for lost links to the networks in `names`."""
    subject = f"link to network {names[0]}" if len(names) == 1 else f"links to networks {', '.join(names)}"
    return f"the container lost its {subject}; only a new container can be attached again"
