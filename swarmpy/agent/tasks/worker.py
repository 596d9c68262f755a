"""The worker: carries out what plan/agent/tasks/reconcile decides for this node, and keeps it true.

Event-driven, with a slow look round as a safety net. At most one Engine action is under way per task, starts
are bounded (a node that starts everything at once starts nothing for seconds). While the Engine is away
nothing is concluded but from processes that are gone (exit_tracker.py): tasks are judged again when it answers.
What does not belong here: decisions (plan/), talking to managers (agent/session.py).
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import contextmanager
from typing import Protocol

from msgspec.structs import asdict, replace

from swarmpy.agent import journal
from swarmpy.agent.backoff import Setbacks
from swarmpy.agent.local_state import LocalState
from swarmpy.agent.network.engine_networks import EngineNetworks
from swarmpy.agent.poll_interval import Pace
from swarmpy.agent.tasks.executor import Hands, MadeAlreadyError
from swarmpy.agent.tasks.exit_tracker import Lives
from swarmpy.agent.tasks.observed import made, sandboxes, seen
from swarmpy.agent.tasks.readiness import Listeners
from swarmpy.model.lifecycle import TERMINAL, TaskState
from swarmpy.model.messages import Assignments, Manager, Payload, Payloads
from swarmpy.model.objects import TaskStatus
from swarmpy.plan.agent.network.endpoints import LocalNetwork
from swarmpy.plan.agent.tasks import reconcile as p
from swarmpy.plan.agent.tasks.container import CLUSTER_LABEL, TASK_LABEL
from swarmpy.plan.agent.tasks.model import (
    Action,
    Cancel,
    Container,
    Create,
    EngineAction,
    Forget,
    LocalTask,
    NodeWorld,
    Pull,
    Remove,
    Report,
    Start,
    Stop,
)
from swarmpy.plan.agent.tasks.readiness import Await
from swarmpy.plan.template import NodeFacts
from swarmpy.ports import Disk, Engine, EngineError, EngineGoneError, NodeClock, Sockets, TaskMounts

logger = logging.getLogger(__name__)

LOOK_ROUND = 10.0
"""Seconds between looks at the Engine when no event came: events may be lost."""
SILENT = 15.0
"""Seconds for which the Engine may think about what it has before the node is in trouble."""
SILENCE = f"the container engine has not answered for {SILENT:.0f} seconds: see `systemctl status docker`"
RETRY = 0.5
"""Seconds before an action that waits for the Engine is judged again."""


class Trigger:
    """Requests a pass of the worker's loop. It is separate from `Worker` so that the worker's own
    collaborators can hold it."""

    def __init__(self) -> None:
        self.event = asyncio.Event()
        self.stale = True
        """Whether the next pass must list the Engine's containers again."""

    def wake(self) -> None:
        """Plan again with the containers already known."""
        self.event.set()

    def refresh(self) -> None:
        """List the Engine's containers again, then plan."""
        self.stale = True
        self.event.set()


class TaskNetwork(Protocol):
    """The node's networking, as the worker uses it."""

    @property
    def engine_networks(self) -> EngineNetworks:
        """The Engine networks through which containers attach to cluster networks."""

    def local_networks(self) -> Mapping[str, LocalNetwork]:
        """Return the cluster networks present on this node, by ID."""

    def is_ready(self, task_id: str) -> bool:
        """Return whether the network namespace of the task's running container is fully programmed."""

    def link_error(self, task_id: str) -> str:
        """Return why the task's running container lost a network permanently, or "" if it did not."""

    def containers_polled(self, started_at: float) -> None:
        """Handle a new container listing, requested at event loop time `started_at`."""


class ManagerSession(Protocol):
    """The session with the managers, as the worker uses it."""

    @property
    def managers(self) -> list[tuple[str, str]]:
        """The known managers as (node ID, address). The worker persists them in its journal."""

    def report(self, task_id: str, status: TaskStatus) -> None:
        """Queue a new task status for the leader."""


class Worker:
    """Reconciles this node's containers with its assigned tasks.

    `facts` is called for every plan, because the node's description may arrive late. `on_engine_status` is
    called with an error message when the Engine is unavailable, and with "" when it responds.
    """

    def __init__(  # noqa: PLR0913  keyword-only ports and collaborators
        self,
        *,
        cluster_id: str,
        engine: Engine,
        sockets: Sockets,
        disk: Disk,
        clock: NodeClock,
        mounts: TaskMounts,
        state: LocalState,
        trigger: Trigger,
        network: TaskNetwork,
        session: ManagerSession,
        facts: Callable[[], NodeFacts],
        on_engine_status: Callable[[str], None],
    ) -> None:
        self._cluster_id, self._engine, self._disk, self._clock = cluster_id, engine, disk, clock
        self._mounts, self._state, self._trigger = mounts, state, trigger
        self._network, self._engine_networks, self._session = network, network.engine_networks, session
        self._facts, self._on_engine_status = facts, on_engine_status
        self.tasks = state.tasks
        self.payloads: dict[str, Payload] = {}
        """The secrets and configs of this node's tasks, by ID. Never written to the journal."""
        self._containers: tuple[Container, ...] | None = None
        self._busy: dict[str, tuple[asyncio.Task[None], EngineAction]] = {}
        self._ended: set[str] = set()
        """Keys whose action ended since the last look began: that look may not show what came of it."""
        self._made: dict[str, Container] = {}
        """New containers by task, until a look began that shows them: they need not wait for it to start."""
        self._empty = asyncio.Event()
        self._pace = Pace(rest=9.0, longest=0.25)
        self._unsaved, self._setbacks = False, Setbacks(logger)
        self._lives = Lives(sockets, trigger.refresh, self._asked)
        self.looked = asyncio.Event()
        """Set at the next look at the containers."""
        self._hands = Hands(engine, network.engine_networks, sockets, mounts)
        self.listeners = Listeners(sockets, trigger.wake, trigger.refresh)
        """What the containers of starting tasks listen on; its `run` goes beside ours."""

    # ------------------------------------------------------------ what is wanted

    def remember(self, memory: journal.Memory) -> None:
        """Begin with what was known before the restart."""
        for one in memory.tasks:
            if one.status.state < TaskState.READY:
                continue  # it may need a pull, and credentials are not kept: the managers tell it again
            self.tasks[one.assigned.id] = LocalTask(**asdict(one))

    def assign(self, message: Assignments) -> None:
        """Take over assignments."""
        for assigned in message.tasks:
            self.tasks[assigned.id] = p.adopt(assigned, self.tasks.get(assigned.id))
        kept = {assigned.id for assigned in message.tasks}
        gone: Iterable[str] = message.removed
        if message.full:
            gone = [key for key in self.tasks if key not in kept]
            self._state.tasks_complete = True
        for key in gone:
            self._release(key)
        self._unsaved = True
        self._trigger.wake()

    def receive(self, message: Payloads) -> None:
        """Take over secrets and configs."""
        for key in message.removed:
            self.payloads.pop(key, None)
        self.payloads.update((one.id, one) for one in message.added)
        self._trigger.wake()

    def abandon(self) -> None:
        """Nothing is wanted any more: everything of the cluster goes."""
        for key in list(self.tasks):
            self._release(key)
        self._state.tasks_complete = True
        self._setbacks.forget()
        self._empty.clear()
        self._trigger.refresh()

    async def emptied(self) -> None:
        """Return once nothing is known and nothing is to do."""
        await self._empty.wait()

    def _release(self, key: str) -> None:
        local = self.tasks.get(key)
        if local is not None:
            self.tasks[key] = replace(local, leaving=True)

    @property
    def _idle(self) -> bool:
        return not self.tasks and not self._busy and not self._made and self._containers == ()

    def save_soon(self) -> None:
        """The memory changed."""
        self._unsaved = True
        self._trigger.wake()

    # ------------------------------------------------------------ the loop

    async def run(self) -> None:
        """Work until cancelled; containers stay as they are then."""
        loop = asyncio.get_running_loop()
        listening = asyncio.create_task(self._listen(), name="engine-events")
        try:
            while True:
                self._trigger.event.clear()
                began = loop.time()
                looks = self._trigger.stale and not self._pace.wait(began)
                if looks:
                    await self._observe()
                if self._containers is not None:
                    self._turn(self._containers)
                    await self._mounts.retain(self._unfinished(self._containers))
                    if self._idle and not self._trigger.stale:
                        self._empty.set()
                    if self._engine_networks.stale:
                        await self._engine_networks.tidy(self._needed())
                if looks:
                    self._pace.worked(began, loop.time())
                await self._save()
                await self._rest(loop.time())
        finally:
            tasks = [listening, *(task for task, _ in self._busy.values())]
            for task in tasks:
                task.cancel()
            await asyncio.gather(*tasks, return_exceptions=True)

    async def _rest(self, now: float) -> None:
        """Until something is to be done, or it is time to look."""
        resting = self._trigger.stale and self._containers is not None
        round_ = LOOK_ROUND if self._containers is not None else RETRY
        try:
            async with asyncio.timeout(self._pace.wait(now) if resting else round_):
                await self._trigger.event.wait()
        except TimeoutError:
            self._trigger.stale = True

    async def _observe(self) -> None:
        self._trigger.stale, began = False, asyncio.get_running_loop().time()
        self._ended.clear()
        shown = self._made.copy()
        try:
            with _call_if_slow(SILENT, lambda: self._on_engine_status(SILENCE)):
                found = await self._engine.containers([f"{CLUSTER_LABEL}={self._cluster_id}"])
        except EngineError as error:
            if self._containers is not None:
                logger.warning("the Engine does not answer: %s", error)
            self._on_engine_status(str(error))
            self._containers, self._trigger.stale = None, True
            for key in await self._lives.ended(p.finite(self.tasks)):
                if key in self.tasks and self.tasks[key].status.state not in TERMINAL:
                    self._begin(p.end_unheard(self._clock.now(), self.tasks[key]))
            return
        self._on_engine_status("")
        self._containers = await self._lives.observed(seen(one) for one in found)
        self._made = {key: one for key, one in self._made.items() if shown.get(key) is not one}
        self.listeners.observed(self._containers)
        self._state.task_sandboxes = sandboxes(found)
        self._network.containers_polled(began)
        self.looked.set()
        self.looked = asyncio.Event()

    def _asked(self, task_id: str) -> float:
        """How many seconds ago the task's start was begun, 0 for one that is only prepared."""
        local = self.tasks.get(task_id)
        if local is None or local.status.state is not TaskState.STARTING:
            return 0.0
        return (self._clock.now() - local.status.at) / 1e9

    async def _listen(self) -> None:
        loop = asyncio.get_running_loop()
        while True:
            # What happened before the Engine heard of us is in no event: look once more when it surely has.
            settled = loop.call_later(RETRY, self._trigger.refresh)
            try:
                async for event in self._engine.events():
                    key = event.labels.get(TASK_LABEL)
                    if event.action != "create" or not (key in self._busy or key in self._made):
                        self._trigger.refresh()  # but what is made here is known without
            except EngineError as error:
                logger.debug("Engine events ended: %s", error)
            finally:
                settled.cancel()
            self._trigger.refresh()
            await asyncio.sleep(RETRY)

    def _known(self, one: Container) -> Container:
        """The container, with what is known of its connections and sockets by now."""
        one = self.listeners.known(one)
        if not self._attached(one.task_id):
            return one
        return replace(
            one, wired=self._network.is_ready(one.task_id), severed=self._network.link_error(one.task_id)
        )

    def _needed(self) -> set[str]:
        """Networks for which a container is being made, and the node-local ones of tasks."""
        made = [action for _, action in self._busy.values() if isinstance(action, Create)]
        node_local = {one.id for local in self.tasks.values() for one in local.assigned.node_networks}
        return node_local | {place.network_id for action in made for place in action.connections}

    def _unfinished(self, containers: tuple[Container, ...]) -> set[str]:
        """Tasks that run, or may yet."""
        wanted = {key for key, local in self.tasks.items() if local.status.state not in TERMINAL}
        return wanted | self._busy.keys() | {one.task_id for one in containers if one.alive}

    def _attached(self, task_id: str) -> bool:
        local = self.tasks.get(task_id)
        return local is not None and bool(local.assigned.networks)

    def _turn(self, containers: tuple[Container, ...]) -> None:
        """Plan and set going until nothing more is decided at once."""
        # The last look may have met a new one half-way, before it was connected to all of its networks.
        new = {one.id: one for one in self._made.values()}
        looked = (one for one in containers if one.id not in new)
        containers = tuple(self._known(one) for one in (*looked, *new.values()))
        while True:
            world = NodeWorld(
                node=self._facts(),
                cluster_id=self._cluster_id,
                tasks=self.tasks,
                containers=containers,
                complete=self._state.tasks_complete,
                busy=frozenset(self._busy) | self._ended,
                interruptible=frozenset(
                    key
                    for key, (_, action) in self._busy.items()
                    if isinstance(action, Pull) or key in self._hands.hanging
                ),
                networks=self._network.local_networks(),
                booted=self._clock.booted(),
                payloads=self.payloads,
            )
            actions = p.plan(self._clock.now(), world)
            for action in actions:
                self._begin(action)
            if not any(isinstance(action, Report | Forget) for action in actions):
                self.listeners.awaits(one for one in actions if isinstance(one, Await))
                return

    def _begin(self, action: Action) -> None:
        match action:
            case Report():
                local = self.tasks[action.key]
                self.tasks[action.key] = replace(
                    local, status=action.status, doomed=action.doomed or local.doomed, problem=""
                )
                self._unsaved = True
                if action.remark:
                    logger.warning("task %s runs, but %s", local.assigned.name, action.remark)
                self._session.report(action.key, action.status)
            case Forget():
                self._engine_networks.stale |= bool(self.tasks.pop(action.key).assigned.node_networks)
                self._unsaved = True
            case Cancel():
                self._busy[action.key][0].cancel()
            case Await():
                pass  # of all of them at once, when this turn is over
            case Stop() | Remove() if self._setbacks.rests(action.container_id):
                pass  # it failed just now: there is a look when its pause is over
            case _:
                task = asyncio.create_task(self._carry_out(action), name=f"{type(action).__name__}")
                self._busy[action.key] = (task, action)

    async def _carry_out(self, action: EngineAction) -> None:
        looks = True
        try:
            container_id = await self._hands.act(action)
            if isinstance(action, Pull):
                self._note(action.key, prepared=True)
                looks = False
            if isinstance(action, Create):
                self._made[action.key], looks = made(container_id, action), False
                self._lives.made(container_id)
        except (EngineGoneError, MadeAlreadyError) as error:
            self._setbacks.failed(action.key, f"{type(action).__name__} waits for the Engine: {error}")
            await asyncio.sleep(RETRY)
        except EngineError as error:
            self._refused(action, error)
        except Exception as error:
            # A defect: it ends this task, with a sentence, and is told; the others go on.
            asyncio.get_running_loop().call_exception_handler(
                {"message": f"{type(action).__name__} of {action.key} failed", "exception": error}
            )
            what = f"this node failed in its {type(action).__name__.lower()} step ({error!r}): see its log"
            self._refused(action, EngineError(what))
        finally:
            self._busy.pop(action.key, None)
            if looks:
                self._ended.add(action.key)
                self._trigger.refresh()
            else:
                self._trigger.wake()

    def _refused(self, action: EngineAction, error: EngineError) -> None:
        if isinstance(action, Stop | Remove):
            if not error.missing:
                what = f"{type(action).__name__} of {action.container_id}"
                pause = self._setbacks.failed(action.container_id, f"{what} failed: {error}")
                asyncio.get_running_loop().call_later(pause, self._trigger.refresh)
            return
        if isinstance(action, Start) and error.conflict and not self.tasks[action.key].spent:
            self._note(action.key, spent=action.container_id)
        else:
            self._note(action.key, problem=str(error))

    def _note(self, key: str, **changes: bool | str) -> None:
        local = self.tasks.get(key)
        if local is not None:
            self.tasks[key] = replace(local, **changes)

    # ------------------------------------------------------------ memory

    async def _save(self) -> None:
        if not self._unsaved:
            return
        self._unsaved = False
        managers = tuple(Manager(*one) for one in self._session.managers)
        memory = journal.memory_of(self.tasks, managers)
        if not await self._setbacks.save("the agent's memory", self._disk, journal.save, memory):
            self._unsaved = True

    def container_of(self, task_id: str) -> Container | None:
        """The container of a task, as it was seen last."""
        return next((one for one in self._containers or () if one.task_id == task_id), None)


@contextmanager
def _call_if_slow(seconds: float, callback: Callable[[], None]) -> Iterator[None]:
    """Call `callback` once if the block takes longer than `seconds`. The block is not interrupted."""
    handle = asyncio.get_running_loop().call_later(seconds, callback)
    try:
        yield
    finally:
        handle.cancel()
