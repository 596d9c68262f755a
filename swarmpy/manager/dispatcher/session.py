"""One agent's session as the leader holds it: what it was told, and what it should know.

What does not belong here: when it is told (dispatcher.py), what is in network tables (table_cache.py).
"""

from __future__ import annotations

import asyncio
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass, field

from swarmpy.manager.dispatcher.table_cache import Told
from swarmpy.model import codec
from swarmpy.model import messages as m
from swarmpy.model.kinds import REGISTRY, Reference
from swarmpy.model.lifecycle import TERMINAL, TaskState
from swarmpy.model.objects import Service, Task
from swarmpy.model.specs import template_view
from swarmpy.ports import Channel
from swarmpy.state.snapshot import Snapshot

PART = 15_000_000
"""Bytes of tasks after which a message ends: with one more it is just below its limit (pki/authorization.py). Agents
from before there were parts take the last one for all: only who could not be told at all is told so."""

UNRECORDED = 10
"""Messages of a node that wait for the log, at most: what comes then is not read. Agents keep to less
(agent/session.UNDER_WAY)."""


def assigned(task: Task, service: Service | None, world: Snapshot) -> m.Assigned:
    """The task as its agent needs to know it; its service may be gone."""
    node_local = (
        m.NodeNetwork(id=network.id, spec=network.spec, aliases=one.aliases, driver_opts=one.driver_opts)
        for one in task.networks
        if not one.addresses and (network := world.networks.get(one.network_id)) is not None
    )
    return m.Assigned(
        id=task.id,
        service_id=task.service_id,
        service_name=task.service_name,
        slot=task.slot,
        node_id=task.node_id,
        template=task.template,
        endpoint=task.endpoint,
        desired=task.desired,
        auth=task.auth,
        service_labels=service.view.labels if service else {},
        state=task.status.state,
        networks=tuple(one for one in task.networks if one.addresses),
        generic=task.generic,
        job=bool(task.job),
        node_networks=tuple(node_local),
    )


@dataclass(slots=True)
class Session:
    """A live session. `told` is what the agent was told of each task, as sent."""

    node_id: str
    channel: Channel
    heard: float
    dirty: asyncio.Event = field(default_factory=asyncio.Event)
    told: dict[str, m.Assigned] = field(default_factory=dict)
    made: dict[str, tuple[Task, Service | None, m.Assigned]] = field(default_factory=dict)
    """What was made of each task and its service, when they were looked at last."""
    payloads: set[Reference] = field(default_factory=set)
    """The secrets and configs that the agent was sent."""
    seq: int = 0
    period: float = 0.0
    """The heartbeat period, in seconds, that it keeps to: its welcome's, until a beat confirms another."""
    suspect: bool = False
    recorded: asyncio.Event = field(default_factory=asyncio.Event)
    """Set once the node is recorded as ready for this session."""
    unrecorded: asyncio.Queue[m.Statuses | m.Describe | None] = field(
        default_factory=lambda: asyncio.Queue(UNRECORDED)
    )
    """What the log has still to be told of; None: that the node was suspect, and is heard again."""
    cluster: m.Cluster | None = None
    networks: Told = field(default_factory=Told)
    lost: tuple[str, ...] = ()
    """Addresses of nodes that this one does not hear; nothing but told."""
    outbox: asyncio.Lock = field(default_factory=asyncio.Lock)

    def wanted(self, world: Snapshot) -> dict[str, m.Assigned]:
        """Everything that the node should know of, by task id."""
        made = {}
        for key, task in (world.bucket_on(self.node_id) or {}).items():
            if task.status.state >= TaskState.ASSIGNED:
                service, known = world.services.get(task.service_id), self.made.get(key)
                if known is None or known[0] is not task or known[1] is not service:
                    known = (task, service, assigned(task, service, world))
                made[key] = known
        self.made = made
        return {key: known[2] for key, known in made.items()}

    async def send(self, message: m.Down) -> None:
        """Send one message, whole, in order. Raises WireError."""
        async with self.outbox:
            await self.channel.send(m.to_body(message))

    async def send_payloads(self, world: Snapshot) -> None:
        """Send the secrets and configs that the unfinished tasks in `made` use, and withdraw all others. One
        per message, so that other messages can pass between large ones. Raises WireError."""
        templates = {task.template for task, _, _ in self.made.values() if task.status.state not in TERMINAL}
        needed = {(one.kind, one.id) for text in templates for one in template_view(text).container.files}
        sent, self.payloads = self.payloads, needed
        if withdrawn := sorted(key for _, key in sent - needed):
            await self.send(m.Payloads(removed=tuple(withdrawn)))
        for kind, key in sorted(needed - sent):
            item = world.table(REGISTRY[kind]).get(key)
            payload = (
                m.Payload(id=key, data=item.data, templated=item.view.templated)
                if item
                else m.Payload(id=key)
            )
            await self.send(m.Payloads(added=(payload,)))

    async def assign(self, *, full: bool, tasks: Sequence[m.Assigned], removed: tuple[str, ...]) -> None:
        """Send changes of what the node should run, in as many messages as they need. Raises WireError."""
        parts = list(in_parts(tasks))
        for number, part in enumerate(parts, 1):
            self.seq += 1
            message = m.Assignments(
                seq=self.seq, full=full, tasks=part, removed=removed, more=number < len(parts)
            )
            await self.send(message)


def in_parts(tasks: Iterable[m.Assigned]) -> Iterator[tuple[m.Assigned, ...]]:
    """The tasks, in as many messages as they need; one, if there are none."""
    part, size = list[m.Assigned](), 0
    for task in tasks:
        if size > PART:
            yield tuple(part)
            part, size = [], 0
        part.append(task)
        size += len(codec.encode(task))
    yield tuple(part)


def differs(new: m.Assigned, old: m.Assigned | None) -> bool:
    """Whether the agent must hear of it: it knows the observed state better than the store does."""
    if old is None or new is old:
        return old is None
    return _told_of(new) != _told_of(old)


def _told_of(task: m.Assigned) -> tuple[object, ...]:
    return task.desired, task.template, task.auth, task.endpoint, task.networks, task.service_labels
