"""Checks each manager's event stream against the state changes that it applied.

A subscriber on each manager follows events as `GET /events` does, and the expected events are derived
independently from the store. Once the stream has started, each log entry must be reported exactly once and in
order; an installed snapshot is reported as its difference from the previous state. A daemon restart or a new
Raft member ID starts a new stream.
"""

import asyncio
from collections import deque
from collections.abc import Iterator
from typing import TYPE_CHECKING, Any

from swarmpy.api.resources.events import RETRY_INTERVAL, EventHub
from swarmpy.manager.store import Store
from swarmpy.model.kinds import REGISTRY
from swarmpy.plan.canary.notes import is_only_progress
from swarmpy.sim.checkers.base import Checker, CheckFailure
from swarmpy.sim.fakes.cluster_view import ClusterView
from swarmpy.sim.fakes.environment import SimMachine
from swarmpy.sim.runtime.loop import Process
from swarmpy.state.cluster_state import ClusterState

if TYPE_CHECKING:
    from swarmpy.node.node import Node

EventKey = tuple[str, str, str, int]
"""An event's object kind, action, object ID and time in nanoseconds."""
UNCHECKED_ACTIONS = ("canary", "left-behind")
"""Events that stand for no creation, update or removal of an object."""


class Subscriber:
    """A subscription to one manager's events, with the events still expected."""

    def __init__(self, store: Store, process: Process | None) -> None:
        self.store = store
        self.process = process
        self.started = False
        """Whether the stream has started, after which it must be complete."""
        self.state = store.state
        """The manager's latest cluster state."""
        self.expected: deque[tuple[int, set[EventKey]]] = deque()
        """(resulting version, expected events) for each state change, oldest first."""

    def start_at(self, version: int) -> None:
        """Expect the events of all versions after `version`."""
        self.started = True
        while self.expected and self.expected[0][0] <= version:
            self.expected.popleft()

    def receive(self, event_key: EventKey) -> str:
        """Consume an event. Return an error message if it is unexpected or out of order, otherwise ""."""
        if not self.expected:
            return f"unexpected or duplicate event {event_key}"
        _, pending = self.expected[0]
        if event_key not in pending:
            return f"event {event_key} arrived before {min(pending)}"
        pending.discard(event_key)
        if not pending:
            self.expected.popleft()
        return ""


class EventChecker(Checker):
    """Checks that event streams are complete, ordered and free of duplicates."""

    def __init__(self, cluster: ClusterView) -> None:
        self._cluster = cluster
        self._sim = cluster.sim
        self.subscribers: dict[str, Subscriber] = {}
        """Keyed by machine name."""
        self.event_count = 0
        self._expected_cache: dict[tuple[int, int], frozenset[EventKey]] = {}

    def on_state_change(self, machine: SimMachine, store: Store) -> None:
        """Record the events expected from a state change on `machine`."""
        subscriber = self.subscribers.get(machine.name)
        new = store.state
        if subscriber is None or subscriber.store is not store or new.version <= subscriber.state.version:
            return  # no subscriber, or the log is being replayed
        key = subscriber.state.version, new.version
        if key not in self._expected_cache:
            self._expected_cache[key] = frozenset(expected_events(subscriber.state, new))
        if self._expected_cache[key]:
            subscriber.expected.append((new.version, set(self._expected_cache[key])))
        subscriber.state = new

    async def listen(self, machine: SimMachine, node: Node) -> None:
        """Follow cluster events on `machine` until its process exits."""
        hub = EventHub()
        queue = hub.subscribe()
        followed: Any = None
        while True:
            control = node.control
            if control is not None and control is not followed:
                while not queue.empty():  # events from its previous Raft membership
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
                "events-heard", f"event stream on {machine.name} ended without a slow consumer"
            )
            return
        if event["Action"] in UNCHECKED_ACTIONS:
            return
        self.event_count += 1
        event_key = event["Type"], event["Action"], event["Actor"]["ID"], event["timeNano"]
        reason = self.subscribers[machine.name].receive(event_key)
        if reason:
            self._sim.report_violation("events-heard", f"on {machine.name}: {reason}")

    def check_converged(self, state: ClusterState, exempt: frozenset[str]) -> Iterator[CheckFailure]:
        """Check that every stream has started and delivered all expected events."""
        for machine in self._sim.running:
            control = self._cluster.control(machine)
            subscriber = self.subscribers.get(machine.name)
            if control is None:
                continue
            if subscriber is None or subscriber.process is not machine.process or not subscriber.started:
                yield "events-heard", f"event stream on {machine.name} has not started"
            elif subscriber.expected:
                yield "events-heard", f"{machine.name} did not emit event {min(subscriber.expected[0][1])}"


def expected_events(old: ClusterState, new: ClusterState) -> Iterator[EventKey]:
    """Return the events that a step must produce.

    A canary's progress is no update. A network has no updates, and its removal is reported when the user
    removes it, not when its last task has stopped.
    """
    for kind in ("node", "service", "network", "secret", "config"):
        if getattr(old, f"{kind}s") is getattr(new, f"{kind}s"):
            continue
        before, after = ({entry.id: entry for entry in state.listed(REGISTRY[kind])} for state in (old, new))
        for key, item in after.items():
            previous = before.get(key)
            if previous is None:
                yield kind, "create", key, item.created_at
            elif (
                previous.version != item.version
                and kind != "network"
                and not is_only_progress(previous, item)
            ):
                yield kind, "update", key, item.updated_at
        for key in before.keys() - after.keys():
            yield kind, "remove", key, new.at
