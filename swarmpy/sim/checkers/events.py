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

from swarmpy.api.resources.events import RETRY_SECONDS, SwarmEvents
from swarmpy.manager.store import Store
from swarmpy.model.kinds import REGISTRY
from swarmpy.sim.checkers.base import Broken, Checker
from swarmpy.sim.fakes.cluster_view import ClusterView
from swarmpy.sim.fakes.environment import Box
from swarmpy.sim.runtime.loop import Process
from swarmpy.state.snapshot import Snapshot

if TYPE_CHECKING:
    from swarmpy.node.node import Node

Told = tuple[str, str, str, int]
"""Of one event: what kind of object, what became of it, its id, and when (ns)."""


class Ear:
    """Who listens to one manager's events, and what he has still to hear."""

    def __init__(self, store: Store, process: Process | None) -> None:
        self.store, self.process = store, process
        self.begun = False
        """Whether the stream said that it tells of everything."""
        self.world = store.world
        """The newest world of that manager so far."""
        self.due: deque[tuple[int, set[Told]]] = deque()
        """What each step of the store is to be heard as, by the version that it led to, oldest first."""

    def begins(self, version: int) -> None:
        """Everything after that version is to be heard."""
        self.begun = True
        while self.due and self.due[0][0] <= version:
            self.due.popleft()

    def hear(self, what: Told) -> str:
        """An event came; why it should not have, or not yet ("" if all is well)."""
        if not self.due:
            return f"{what} is heard, which no entry says, or not again"
        _, step = self.due[0]
        if what not in step:
            return f"{what} is heard before {min(step)}"
        step.discard(what)
        if not step:
            self.due.popleft()
        return ""


class EventWatch(Checker):
    """See the file's charter."""

    def __init__(self, cluster: ClusterView) -> None:
        self._cluster = cluster
        self._stage = cluster.stage
        self.ears: dict[str, Ear] = {}
        """By machine."""
        self.heard = 0
        self._steps: dict[tuple[int, int], frozenset[Told]] = {}

    def moved(self, box: Box, store: Store) -> None:
        """The store of that machine's manager made a step."""
        ear, new = self.ears.get(box.name), store.world
        if ear is None or ear.store is not store or new.version <= ear.world.version:
            return  # nobody listens, or the log is being read again
        key = ear.world.version, new.version
        if key not in self._steps:
            self._steps[key] = frozenset(told(ear.world, new))
        if self._steps[key]:
            ear.due.append((new.version, set(self._steps[key])))
        ear.world = new

    async def listen(self, box: Box, node: Node) -> None:
        """Follow the cluster's events on that machine for as long as its program lives."""
        hub = SwarmEvents()
        queue = hub.subscribe()
        followed: Any = None
        while True:
            control = node.control
            if control is not None and control is not followed:
                while not queue.empty():  # of the seat that it had before
                    event = queue.get_nowait()
                    if self.ears[box.name].begun:
                        self._hear(box, event)
                followed = control
                self.ears[box.name] = Ear(followed._store, box.process)
                hub.watch(control)
            if followed is None or not self.ears[box.name].begun:
                since = await hub.begins()
                if since is None:
                    await asyncio.sleep(RETRY_SECONDS)
                    continue
                self.ears[box.name].begins(since)
            try:
                while True:
                    async with asyncio.timeout(RETRY_SECONDS):
                        event = await queue.get()
                    self._hear(box, event)
            except TimeoutError:
                continue

    def _hear(self, box: Box, event: dict[str, Any] | None) -> None:
        if event is None:
            self._stage.violate("events-heard", f"the stream of {box.name} ends, though nobody is slow")
            return
        self.heard += 1
        what = event["Type"], event["Action"], event["Actor"]["ID"], event["timeNano"]
        why = self.ears[box.name].hear(what)
        if why:
            self._stage.violate("events-heard", f"on {box.name} {why}")

    def check_at_rest(self, state: Snapshot, excused: frozenset[str]) -> Iterator[Broken]:
        """A cluster at rest has told everything."""
        for box in self._stage.up:
            control, ear = self._cluster.control(box), self.ears.get(box.name)
            if control is None:
                continue
            if ear is None or ear.process is not box.process or not ear.begun:
                yield "events-heard", f"the events of {box.name} do not begin"
            elif ear.due:
                yield "events-heard", f"{box.name} does not tell of {min(ear.due[0][1])}"


def told(old: Snapshot, new: Snapshot) -> Iterator[Told]:
    """The events that a step must produce. A network has no updates, and its removal is reported when the
    user removes it, not when its last task has stopped."""
    for kind in ("node", "service", "network", "secret", "config"):
        if getattr(old, f"{kind}s") is getattr(new, f"{kind}s"):
            continue
        before, after = ({one.id: one for one in state.listed(REGISTRY[kind])} for state in (old, new))
        for key, item in after.items():
            known = before.get(key)
            if known is None:
                yield kind, "create", key, item.created_at
            elif known.version != item.version and kind != "network":
                yield kind, "update", key, item.updated_at
        for key in before.keys() - after.keys():
            yield kind, "remove", key, new.at
