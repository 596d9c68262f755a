"""The watch over the API's events: on each manager somebody follows them, and hears what its log committed.

What belongs here: listening as `GET /events` does, and holding what is heard against the steps of that
manager's store, said once more (10). What does not: HTTP, the Engine's events, whether the steps are right
(raft.py).

What the stream promises is judged, and no more: from the moment on at which it says that it has begun, each
entry of the log is told, once and in order; where the manager was sent a snapshot, in what its world differs.
A daemon that was restarted, and a manager that got another seat, begin anew.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Iterator
from typing import TYPE_CHECKING, Any

from swarmpy.api.resources.events import RETRY_INTERVAL, EventHub
from swarmpy.manager.store import Store
from swarmpy.model.kinds import REGISTRY
from swarmpy.sim.checkers.base import Checker, CheckFailure
from swarmpy.sim.fakes.cluster_view import ClusterView
from swarmpy.sim.fakes.environment import SimMachine
from swarmpy.sim.runtime.loop import Process
from swarmpy.state.snapshot import ClusterState

if TYPE_CHECKING:
    from swarmpy.node.node import Node

EventKey = tuple[str, str, str, int]
"""Of one event: what kind of object, what became of it, its id, and when (ns)."""


class Subscriber:
    """Who listens to one manager's events, and what he has still to hear."""

    def __init__(self, store: Store, process: Process | None) -> None:
        self.store, self.process = store, process
        self.started = False
        """Whether the stream said that it tells of everything."""
        self.state = store.state
        """The newest world of that manager so far."""
        self.expected: deque[tuple[int, set[EventKey]]] = deque()
        """What each step of the store is to be heard as, by the version that it led to, oldest first."""

    def start_at(self, version: int) -> None:
        """Everything after that version is to be heard."""
        self.started = True
        while self.expected and self.expected[0][0] <= version:
            self.expected.popleft()

    def receive(self, event_key: EventKey) -> str:
        """An event came; why it should not have, or not yet ("" if all is well)."""
        if not self.expected:
            return f"{event_key} is heard, which no entry says, or not again"
        _, pending = self.expected[0]
        if event_key not in pending:
            return f"{event_key} is heard before {min(pending)}"
        pending.discard(event_key)
        if not pending:
            self.expected.popleft()
        return ""


class EventChecker(Checker):
    """See the file's charter."""

    def __init__(self, cluster: ClusterView) -> None:
        self._cluster = cluster
        self._sim = cluster.sim
        self.subscribers: dict[str, Subscriber] = {}
        """By machine."""
        self.event_count = 0
        self._expected_cache: dict[tuple[int, int], frozenset[EventKey]] = {}

    def on_state_change(self, machine: SimMachine, store: Store) -> None:
        """The store of that machine's manager made a step."""
        subscriber, new = self.subscribers.get(machine.name), store.state
        if subscriber is None or subscriber.store is not store or new.version <= subscriber.state.version:
            return  # nobody listens, or the log is being read again
        key = subscriber.state.version, new.version
        if key not in self._expected_cache:
            self._expected_cache[key] = frozenset(expected_events(subscriber.state, new))
        if self._expected_cache[key]:
            subscriber.expected.append((new.version, set(self._expected_cache[key])))
        subscriber.state = new

    async def listen(self, machine: SimMachine, node: Node) -> None:
        """Follow the cluster's events on that machine for as long as its program lives."""
        hub = EventHub()
        queue = hub.subscribe()
        followed: Any = None
        while True:
            control = node.control
            if control is not None and control is not followed:
                while not queue.empty():  # of the seat that it had before
                    event = queue.get_nowait()
                    if self.subscribers[machine.name].started:
                        self._check_event(machine, event)
                followed = control
                self.subscribers[machine.name] = Subscriber(followed._store, machine.process)
                hub.watch(control)
            if followed is None or not self.subscribers[machine.name].started:
                since = await hub.wait_started()
                if since is None:
                    await asyncio.sleep(RETRY_INTERVAL)
                    continue
                self.subscribers[machine.name].start_at(since)
            try:
                while True:
                    async with asyncio.timeout(RETRY_INTERVAL):
                        event = await queue.get()
                    self._check_event(machine, event)
            except TimeoutError:
                continue

    def _check_event(self, machine: SimMachine, event: dict[str, Any] | None) -> None:
        if event is None:
            self._sim.report_violation(
                "events-heard", f"the stream of {machine.name} ends, though nobody is slow"
            )
            return
        self.event_count += 1
        event_key = event["Type"], event["Action"], event["Actor"]["ID"], event["timeNano"]
        reason = self.subscribers[machine.name].receive(event_key)
        if reason:
            self._sim.report_violation("events-heard", f"on {machine.name} {reason}")

    def check_converged(self, state: ClusterState, exempt: frozenset[str]) -> Iterator[CheckFailure]:
        """A cluster at rest has told everything."""
        for machine in self._sim.running:
            control, subscriber = self._cluster.control(machine), self.subscribers.get(machine.name)
            if control is None:
                continue
            if subscriber is None or subscriber.process is not machine.process or not subscriber.started:
                yield "events-heard", f"the events of {machine.name} do not begin"
            elif subscriber.expected:
                yield "events-heard", f"{machine.name} does not tell of {min(subscriber.expected[0][1])}"


def expected_events(old: ClusterState, new: ClusterState) -> Iterator[EventKey]:
    """The events that a step must produce. A network has no updates, and its removal is reported when the
    user removes it, not when its last task has stopped."""
    for kind in ("node", "service", "network", "secret", "config"):
        if getattr(old, f"{kind}s") is getattr(new, f"{kind}s"):
            continue
        before, after = ({entry.id: entry for entry in state.listed(REGISTRY[kind])} for state in (old, new))
        for key, item in after.items():
            previous = before.get(key)
            if previous is None:
                yield kind, "create", key, item.created_at
            elif previous.version != item.version and kind != "network":
                yield kind, "update", key, item.updated_at
        for key in before.keys() - after.keys():
            yield kind, "remove", key, new.at
