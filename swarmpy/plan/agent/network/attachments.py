"""Reconciliation of standalone containers with their attachments in the network tables.

Pure and level-triggered. A container's endpoint options describe its attachments, so nothing is persisted. A
container whose attachment is missing (because its node was down for a long time) requests the same one again.
An attachment whose container is gone is released.
"""

from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field

from swarmpy.model.network.tables import Endpoint, NetworkTable
from swarmpy.model.objects import Attachment
from swarmpy.plan.agent.network.endpoints import ALIASES_OPTION, OPTION_PREFIX
from swarmpy.plan.network.tables import SHORT_ID_LENGTH

RELEASE_DELAY = 1.0
"""Seconds before an attachment without a container is released. The Engine and the tables are not read
atomically.
"""

AttachmentKey = tuple[str, str]
"""(standalone container ID, network ID)."""


@dataclass(frozen=True, slots=True)
class ObservedStandalone:
    """A standalone container as listed by the Engine. `attachments` is keyed by Engine network name."""

    id: str
    container_id: str
    name: str
    hostname: str
    attachments: Mapping[str, Attachment]


@dataclass(frozen=True, slots=True)
class AttachmentState:
    """The planner's input.

    `missing_since` is when each attachment was first seen without a container, in seconds on any one clock.
    `expected` holds the IDs of containers that are being created or connected.
    """

    node_id: str
    tables: Mapping[str, NetworkTable]
    standalones: tuple[ObservedStandalone, ...]
    missing_since: Mapping[AttachmentKey, float] = field(default_factory=dict)
    expected: frozenset[str] = frozenset()


@dataclass(frozen=True, slots=True)
class Register:
    """Register a standalone container and its attachments with the leader."""

    standalone: ObservedStandalone


@dataclass(frozen=True, slots=True)
class Release:
    """Release a standalone container's attachments to these networks."""

    standalone_id: str
    networks: tuple[str, ...]


@dataclass(frozen=True, slots=True)
class AttachmentPlan:
    """The actions, the state for the next plan, and the seconds until it is due (None: on change only)."""

    register: tuple[Register, ...]
    release: tuple[Release, ...]
    missing_since: Mapping[AttachmentKey, float]
    recheck_after: float | None


def parse_standalone(
    container_id: str, name: str, hostname: str, options: Mapping[str, Mapping[str, str]]
) -> ObservedStandalone | None:
    """Parse a standalone container from its endpoint options. Return None if it is not one."""
    standalone_id = ""
    attachments: dict[str, Attachment] = {}
    for network, opts in sorted(options.items()):
        owner = opts.get(OPTION_PREFIX + "task", "")
        network_id = opts.get(OPTION_PREFIX + "network", "")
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
    """Return the attachments to register and release. Call only after the leader has sent all tables."""
    registered = {(one.id, key): one for key, one in local_endpoints(state.tables, state.node_id)}
    observed = {
        (standalone.id, attachment.network_id): standalone
        for standalone in state.standalones
        for attachment in standalone.attachments.values()
    }
    unregistered = {
        one.id: one
        for key, one in sorted(observed.items())
        if key not in registered or not _is_current(registered[key], one)
    }
    missing = {
        key: state.missing_since.get(key, now)
        for key in sorted(registered)
        if key not in observed and key[0] not in state.expected
    }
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


def local_endpoints(tables: Mapping[str, NetworkTable], node_id: str) -> Iterable[tuple[str, Endpoint]]:
    """Yield (network ID, endpoint) for this node's standalone containers in the tables."""
    for network_id, table in tables.items():
        for endpoint in table.endpoints:
            if endpoint.node_id == node_id and not endpoint.service_id:
                yield network_id, endpoint


def _is_current(endpoint: Endpoint, one: ObservedStandalone) -> bool:
    return endpoint.name == one.name and endpoint.hostname == (
        one.hostname or one.container_id[:SHORT_ID_LENGTH]
    )
