"""What a node tells the leader of its guests: containers that the Engine has + places that the tables have.

A guest's container carries all that is needed in its endpoints' options, so nothing is remembered for it: one
that is there and has no place (its node was lost for long) asks for the same place again; a place whose
container is gone is given up. What belongs here: the comparison, pure and level-triggered. What does not:
asking the Engine and the leader (agent/network/attachments.py), the leader's judgement (plan/allocator/standalone.py).
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field

from swarmpy.model.network_tables import Endpoint, NetworkTable
from swarmpy.model.objects import Attachment
from swarmpy.plan.agent.network.endpoints import ALIASES_OPTION, OPTION_PREFIX
from swarmpy.plan.network.tables import SHORT_ID_LENGTH

RELEASE_DELAY = 1.0
"""Seconds that a place waits for its container: what the Engine and the tables say is not of one instant."""

AttachmentKey = tuple[str, str]
"""A guest's id and a network's."""


@dataclass(frozen=True, slots=True)
class ObservedStandalone:
    """A guest as the Engine shows it. `places` by the name of the Engine's network."""

    id: str
    container_id: str
    name: str
    hostname: str
    attachments: Mapping[str, Attachment]


@dataclass(frozen=True, slots=True)
class AttachmentState:
    """All that is known. `missing`: since when (seconds of any clock) places have had no container.
    `expected`: guests whose container is just being made or connected."""

    node_id: str
    tables: Mapping[str, NetworkTable]
    standalones: tuple[ObservedStandalone, ...]
    missing_since: Mapping[AttachmentKey, float] = field(default_factory=dict)
    expected: frozenset[str] = frozenset()


@dataclass(frozen=True, slots=True)
class Register:
    """Say what this guest is and has."""

    standalone: ObservedStandalone


@dataclass(frozen=True, slots=True)
class Release:
    """Give up a guest's places in these networks."""

    standalone_id: str
    networks: tuple[str, ...]


@dataclass(frozen=True, slots=True)
class AttachmentPlan:
    """What to do, what to remember, and in how many seconds to look again (None: only when something
    happens)."""

    register: tuple[Register, ...]
    release: tuple[Release, ...]
    missing_since: Mapping[AttachmentKey, float]
    recheck_after: float | None


def parse_standalone(
    container_id: str, name: str, hostname: str, options: Mapping[str, Mapping[str, str]]
) -> ObservedStandalone | None:
    """The guest that a container is by its endpoints' options; None where it is none."""
    standalone_id = ""
    attachments: dict[str, Attachment] = {}
    for network, opts in sorted(options.items()):
        owner, network_id = opts.get(OPTION_PREFIX + "task", ""), opts.get(OPTION_PREFIX + "network", "")
        if owner and network_id and standalone_id in ("", owner):
            standalone_id = owner
            attachments[network] = Attachment(
                network_id=network_id,
                addresses=_split(opts.get(OPTION_PREFIX + "addresses", "")),
                aliases=_split(opts.get(ALIASES_OPTION, "")),
            )
    return (
        ObservedStandalone(standalone_id, container_id, name, hostname, attachments)
        if standalone_id
        else None
    )


def _split(text: str) -> tuple[str, ...]:
    return tuple(item for item in text.split(",") if item)


def plan(now: float, state: AttachmentState) -> AttachmentPlan:
    """Compare. Only to be asked once the leader has sent all tables."""
    registered = {(endpoint.id, network_id): endpoint for network_id, endpoint in _local_endpoints(state)}
    observed = {
        (standalone.id, attachment.network_id): standalone
        for standalone in state.standalones
        for attachment in standalone.attachments.values()
    }
    unregistered = {
        one.id: one for key, one in sorted(observed.items())
        if key not in registered or not _is_current(registered[key], one)
    }  # fmt: skip
    missing = {
        key: state.missing_since.get(key, now) for key in sorted(registered)
        if key not in observed and key[0] not in state.expected
    }  # fmt: skip
    remaining = {key: since + RELEASE_DELAY - now for key, since in missing.items()}
    expired: dict[str, list[str]] = {}
    for (owner_id, network_id), seconds in remaining.items():
        if seconds <= 0:
            expired.setdefault(owner_id, []).append(network_id)
    return AttachmentPlan(
        register=tuple(Register(item) for item in unregistered.values()),
        release=tuple(Release(standalone_id, tuple(networks)) for standalone_id, networks in expired.items()),
        missing_since=missing,
        recheck_after=min((seconds for seconds in remaining.values() if seconds > 0), default=None),
    )


def _local_endpoints(state: AttachmentState) -> Iterable[tuple[str, Endpoint]]:
    """The places of this node's guests, as the leader sees them."""
    for network_id, table in state.tables.items():
        for endpoint in table.endpoints:
            if endpoint.node_id == state.node_id and not endpoint.service_id:
                yield network_id, endpoint


def _is_current(endpoint: Endpoint, one: ObservedStandalone) -> bool:
    return endpoint.name == one.name and endpoint.hostname == (
        one.hostname or one.container_id[:SHORT_ID_LENGTH]
    )
