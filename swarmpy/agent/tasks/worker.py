"""The task worker: executes the actions from `plan.agent.tasks.reconcile`.

Event-driven, with a slow poll as a fallback. Each task has at most one Engine action in flight. Starts are
limited, because starting everything at once delays every container by seconds. During an Engine outage, only
process exits are acted on (see `exit_tracker`); planning resumes when the Engine responds.
"""

import asyncio
import logging
from collections.abc import Callable, Coroutine, Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from functools import cached_property
from typing import Protocol

from msgspec.structs import asdict, replace

from swarmpy.agent import journal
from swarmpy.agent.backoff import Backoff
from swarmpy.agent.devices import DeviceGrants
from swarmpy.agent.local_state import LocalState
from swarmpy.agent.network.engine_networks import EngineNetworks
from swarmpy.agent.observed import created_container, running_sandboxes, to_container
from swarmpy.agent.poll_interval import Throttle
from swarmpy.agent.tasks.activity import ActivityMonitor
from swarmpy.agent.tasks.answers import AnswerMonitor
from swarmpy.agent.tasks.completion import CompletionMonitor
from swarmpy.agent.tasks.early_checks import EarlyChecks
from swarmpy.agent.tasks.executor import (
    AlreadyCreatedError,
    MissingVolumesError,
    TaskExecutor,
    VolumeInUseError,
)
from swarmpy.agent.tasks.exit_tracker import ExitTracker
from swarmpy.agent.tasks.hooks import TaskHooks
from swarmpy.agent.tasks.image_supply import ImageSupply
from swarmpy.agent.tasks.image_volumes import ImageVolumeMonitor
from swarmpy.agent.tasks.lifecycle_hooks import HookRunner, PostStartHooks, run_pre_stop
from swarmpy.agent.tasks.listeners import ListenerMonitor
from swarmpy.agent.tasks.readiness import ReadinessMonitor
from swarmpy.agent.tasks.settled import SettledTasks
from swarmpy.model.api_calls import MAX_REFUSED_CALLS
from swarmpy.model.lifecycle import TERMINAL, TaskState
from swarmpy.model.messages import Assignments, ManagerPeer, Payload, Payloads
from swarmpy.model.objects import TaskStatus
from swarmpy.plan.agent.network.endpoints import LocalNetwork
from swarmpy.plan.agent.tasks import in_place, migration
from swarmpy.plan.agent.tasks import reconcile as p
from swarmpy.plan.agent.tasks.answers import AwaitAnswer
from swarmpy.plan.agent.tasks.container import CLUSTER_LABEL
from swarmpy.plan.agent.tasks.listeners import AwaitListeners
from swarmpy.plan.agent.tasks.model import (
    Action,
    Cancel,
    Container,
    Create,
    EngineAction,
    Forget,
    Inspected,
    InspectVolumes,
    LocalTask,
    Pull,
    Remove,
    Report,
    RunHook,
    Start,
    Stop,
    StoreHostname,
    TakeOver,
    WorkerState,
)
from swarmpy.plan.agent.tasks.readiness import AwaitCheck, AwaitPorts
from swarmpy.plan.template import NodeContext
from swarmpy.ports import (
    Disk,
    Engine,
    EngineError,
    EngineUnavailableError,
    NodeClock,
    Sockets,
    TaskMounts,
    Volumes,
)

logger = logging.getLogger(__name__)

POLL_INTERVAL = 10.0
"""Seconds between fallback polls of the Engine, because events can be lost."""
ENGINE_SLOW_THRESHOLD = 15.0
"""Seconds that a container listing may take before the node reports an Engine problem."""
ENGINE_SLOW_MESSAGE = (
    f"the container engine has not responded for {ENGINE_SLOW_THRESHOLD:.0f} seconds: see `systemctl "
    "status docker`"
)
RETRY_INTERVAL = 0.5
"""Seconds before retrying a request that the Engine could not serve."""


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

    def link_errors(self) -> Mapping[str, str]:
        """Return why running containers have lost a network permanently, by task ID."""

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
        facts: Callable[[], NodeContext],
        on_engine_status: Callable[[str], None],
        devices: DeviceGrants | None = None,
        volumes: Volumes | None = None,
        hooks: Sequence[TaskHooks] = (),
    ) -> None:
        self._cluster_id = cluster_id
        self._engine = engine
        self._disk = disk
        self._clock = clock
        self._mounts = mounts
        self._state = state
        self._trigger = trigger
        self._network = network
        self._session = session
        self._facts = facts
        self._on_engine_status = on_engine_status
        self._devices = devices or DeviceGrants()
        self.tasks = state.tasks
        self.payloads: dict[str, Payload] = {}
        """The secrets and configs of this node's tasks, by ID. Never written to the journal."""
        self._containers: tuple[Container, ...] | None = None
        self._in_flight: dict[str, tuple[asyncio.Task[None], EngineAction]] = {}
        self._just_finished: set[str] = set()
        """The keys of the actions that finished after the last poll began, so that the poll may not show
        their results yet.
        """
        self._just_created: dict[str, Container] = {}
        """New containers by task ID, kept until a poll includes them so that they can start at once."""
        self._empty = asyncio.Event()
        self._shutting_down = False
        self._throttle = Throttle(idle_factor=9.0, max_delay=0.25)
        self._unsaved = False
        self._saving = asyncio.Lock()
        self._backoff = Backoff(logger)
        self._exits = ExitTracker(sockets, trigger.refresh, self._start_age, self.awaits_restart)
        self.polled = asyncio.Event()
        """Set, and then replaced, after each container listing."""
        self._hooks = hooks
        self._hook_runner = HookRunner(engine, self.tasks, self._save_change)
        self._completion = CompletionMonitor(sockets, clock, self.container_of, trigger.wake)
        self._executor = self._make_executor(sockets, volumes)
        self._make_monitors(sockets, volumes)

    def _make_monitors(self, sockets: Sockets, volumes: Volumes | None) -> None:
        engine = self._engine
        trigger = self._trigger
        self.readiness = ReadinessMonitor(sockets, trigger.wake, trigger.refresh)
        """Polls the sockets of starting tasks. Its `run` must be running alongside the worker's."""
        self._answers = AnswerMonitor(sockets, trigger.wake)
        self._listeners = ListenerMonitor(sockets, trigger.wake)
        self._checks = EarlyChecks(engine, sockets, trigger.wake)
        self.activity = ActivityMonitor(sockets, self.container_of)
        self._post_start = PostStartHooks(engine, self._hook_runner, self._hook_ended, trigger.refresh)
        self._image_volumes = ImageVolumeMonitor(volumes, self.tasks, trigger.wake)

    @property
    def images(self) -> ImageSupply:
        """The images of this node's tasks."""
        return self._executor.images

    @cached_property
    def _settled(self) -> SettledTasks:
        return SettledTasks()

    def _make_executor(self, sockets: Sockets, volumes: Volumes | None) -> TaskExecutor:
        return TaskExecutor(
            self._engine,
            self._network.engine_networks,
            sockets,
            self._mounts,
            self._report_progress,
            devices=self._devices,
            volumes=volumes,
            hooks=self._hooks,
        )

    # ------------------------------------------------------------ desired state

    def restore(self, saved: journal.SavedState) -> None:
        """Restore tasks from the journal."""
        for task in saved.tasks:
            if task.status.state < TaskState.READY:
                continue  # a pull needs credentials, which are not saved: wait for the assignment
            self.tasks[task.assigned.id] = LocalTask(**asdict(task))

    def assign(self, message: Assignments) -> None:
        """Apply a full or incremental assignment."""
        for assigned in message.tasks:
            known = self.tasks.get(assigned.id)
            self.tasks[assigned.id] = p.adopt(assigned, known)
            if known and p.must_report_again(assigned, known, full=message.full):
                self._session.report(assigned.id, known.status)
        assigned_ids = {assigned.id for assigned in message.tasks}
        removed: Iterable[str] = message.removed
        if message.full:
            removed = [key for key in self.tasks if key not in assigned_ids]
            self._state.tasks_complete = True
        for key in removed:
            self._release(key)
        self._unsaved = True
        self._trigger.wake()

    def update_payloads(self, message: Payloads) -> None:
        """Apply an update of secrets and configs."""
        for key in message.removed:
            self.payloads.pop(key, None)
        self.payloads.update((item.id, item) for item in message.added)
        self._trigger.wake()

    def release_all(self) -> None:
        """Unassign all tasks, so that all of the cluster's containers are removed."""
        for key in list(self.tasks):
            self._release(key)
        self._state.tasks_complete = True
        self._backoff.reset_all()
        self._empty.clear()
        self._trigger.refresh()

    async def wait_empty(self) -> None:
        """Wait until no tasks, containers or actions remain."""
        await self._empty.wait()

    def begin_shutdown(self) -> None:
        """Start no more containers, because the host is shutting down."""
        self._shutting_down = True
        self._completion.record_gap()
        self._trigger.refresh()

    def stop_task(self, key: str) -> None:
        """Shut a task down as if the leader had asked for it."""
        local = self.tasks[key]
        self.tasks[key] = replace(local, assigned=replace(local.assigned, desired=TaskState.SHUTDOWN))
        self.save_soon()

    def record_refusal(self, first_task_id: str, call: str) -> None:
        """Report a call that a task's read-only Docker socket has refused.

        Only the first `MAX_REFUSED_CALLS` different calls of a task are reported. `first_task_id` identifies
        the socket: it is the task for which the container was created, and a later task may have taken that
        over.
        """
        owners = (one.task_id for one in self._containers or () if one.first_task_id == first_task_id)
        key = next(owners, first_task_id)
        local = self.tasks.get(key)
        if local is None or local.status.state in TERMINAL:
            return
        known = local.status.refused_calls
        if call in known or len(known) >= MAX_REFUSED_CALLS:
            return
        logger.warning("read-only Docker socket refused a call: task=%s call=%s", local.assigned.name, call)
        status = replace(local.status, refused_calls=(*known, call))
        self._update_task(key, status=status)
        self._session.report(key, status)
        self.save_soon()

    def started_tasks(self) -> set[str]:
        """Return the IDs of the tasks whose container is running or may be."""
        started = (TaskState.STARTING, TaskState.RUNNING)
        keys = {key for key, local in self.tasks.items() if local.status.state in started}
        return keys | {container.task_id for container in self._containers or () if container.alive}

    @property
    def engine_available(self) -> bool:
        """Whether the Engine answered the last request for its containers."""
        return self._containers is not None

    def _release(self, key: str) -> None:
        local = self.tasks.get(key)
        if local is not None:
            self.tasks[key] = replace(local, unassigned=True)

    @property
    def _is_idle(self) -> bool:
        return not self.tasks and not self._in_flight and not self._just_created and self._containers == ()

    def save_soon(self) -> None:
        """Request a write of the journal."""
        self._unsaved = True
        self._trigger.wake()

    async def save_now(self) -> None:
        """Write the journal. If that fails, it is retried like any other write."""
        if not await self._backoff.save_and_wait(
            "task journal", self._disk, journal.save, self._saved_state()
        ):
            self.save_soon()

    # ------------------------------------------------------------ reconciliation loop

    async def run(self) -> None:
        """Reconcile until cancelled. Containers are left running."""
        loop = asyncio.get_running_loop()
        event_watcher = asyncio.create_task(self._watch_events(), name="engine-events")
        try:
            while True:
                self._trigger.event.clear()
                started = loop.time()
                should_poll = self._trigger.stale and not self._throttle.delay(started)
                if should_poll:
                    await self._poll_containers()
                if self._containers is not None:
                    self._reconcile(self._containers)
                    active = self._active_task_ids(self._containers)
                    self._network.engine_networks.set_active_tasks(active)
                    await self._mounts.retain(active)
                    if self._is_idle and not self._trigger.stale:
                        self._empty.set()
                    if self._network.engine_networks.stale:
                        await self._network.engine_networks.prune(self._needed_networks())
                if should_poll:
                    self._throttle.record_run(started, loop.time())
                await self._save()
                await self._wait_for_work(loop.time())
        finally:
            self._completion.watch({}, ())
            self._answers.set_awaited(())
            self._listeners.set_awaited(())
            self._checks.set_awaited(())
            self._post_start.stop()
            self._image_volumes.stop()
            tasks = [event_watcher, *(task for task, _ in self._in_flight.values())]
            for task in tasks:
                task.cancel()
            await asyncio.gather(*tasks, return_exceptions=True)

    async def _wait_for_work(self, now: float) -> None:
        """Wait until the loop is triggered or the next poll is due."""
        throttled = self._trigger.stale and self._containers is not None
        interval = POLL_INTERVAL if self._containers is not None else RETRY_INTERVAL
        try:
            async with asyncio.timeout(self._throttle.delay(now) if throttled else interval):
                await self._trigger.event.wait()
        except TimeoutError:
            self._trigger.stale = True

    async def _poll_containers(self) -> None:
        self._trigger.stale, started = False, asyncio.get_running_loop().time()
        self._just_finished.clear()
        created_before = self._just_created.copy()
        try:
            with _run_if_slow(ENGINE_SLOW_THRESHOLD, self._watch_hung_engine):
                containers = await self._engine.containers([f"{CLUSTER_LABEL}={self._cluster_id}"])
        except EngineError as error:
            if self._containers is not None:
                logger.warning("Engine unavailable: error=%s", error)
            self._on_engine_status(str(error))
            self._containers = None
            self._trigger.stale = True
            await self._report_lost_exits()
            return
        self._on_engine_status("")
        self._containers = await self._exits.update(to_container(container) for container in containers)
        self._just_created = {
            key: one for key, one in self._just_created.items() if created_before.get(key) is not one
        }
        self._completion.record_listing(self._containers, started)
        self.readiness.update(self._containers)
        self._answers.update(self._containers)
        self._checks.update(self._containers)
        self._state.task_containers, self._state.task_sandboxes = containers, running_sandboxes(containers)
        self._network.containers_polled(started)
        self.polled.set()
        self.polled = asyncio.Event()
        watched = {key for key, local in self.tasks.items() if migration.is_candidate(local)}
        await self.activity.update(one for one in self._containers if one.task_id in watched)

    async def _watch_hung_engine(self) -> None:
        """Treat a listing that does not return as an outage, until cancelled."""
        self._on_engine_status(ENGINE_SLOW_MESSAGE)
        while True:
            await self._report_lost_exits()
            await asyncio.sleep(RETRY_INTERVAL)

    async def _report_lost_exits(self) -> None:
        for key in await self._exits.exited_tasks(p.finite_task_ids(self.tasks)):
            if key in self.tasks and self.tasks[key].status.state not in TERMINAL:
                self._dispatch(p.report_lost_exit(self._clock.now(), self.tasks[key]))

    def _start_age(self, task_id: str) -> float:
        """Return the seconds since the task entered STARTING, or 0 if it is in another state."""
        local = self.tasks.get(task_id)
        if local is None or local.status.state is not TaskState.STARTING:
            return 0.0
        return (self._clock.now() - local.status.at) / 1e9

    async def _watch_events(self) -> None:
        loop = asyncio.get_running_loop()
        while True:
            # Events from before the subscription are lost, so poll again once it is in place.
            refresh_timer = loop.call_later(RETRY_INTERVAL, self._trigger.refresh)
            try:
                async for event in self._engine.events():
                    for hook in self._hooks:
                        hook.on_engine_event(event)
                    key = event.task_id
                    if event.action == "kill":
                        self._completion.record_signal(event.container_id)
                    elif event.action != "create" or not (
                        key in self._in_flight or key in self._just_created
                    ):
                        self._trigger.refresh()  # the worker's own creates need no poll
            except EngineError as error:
                logger.debug("Engine event stream ended: error=%s", error)
            finally:
                refresh_timer.cancel()
            for hook in self._hooks:
                hook.engine_disconnected()
            self._completion.record_gap(RETRY_INTERVAL)
            self._trigger.refresh()
            await asyncio.sleep(RETRY_INTERVAL)

    def _annotate(self, one: Container) -> Container:
        """Return the container with its current network and socket state."""
        one = self._listeners.annotate(self._answers.annotate(self.readiness.annotate(one)))
        one = self.activity.annotate(self._checks.annotate(one))
        if not self._has_networks(one.task_id):
            return one
        return replace(
            one,
            network_ready=self._network.is_ready(one.task_id),
            link_error=self._network.link_errors().get(one.task_id, ""),
        )

    def _needed_networks(self) -> set[str]:
        """Return the IDs of the networks of in-flight creates, and of tasks' node-local networks."""
        creates = [action for _, action in self._in_flight.values() if isinstance(action, Create | TakeOver)]
        node_local = {network.id for local in self.tasks.values() for network in local.assigned.node_networks}
        return node_local | {connection.network_id for action in creates for connection in action.connections}

    def _active_task_ids(self, containers: tuple[Container, ...]) -> set[str]:
        """Return the IDs of the tasks that are running or may still run.

        For each container that such a task has or may take over, the result also has the ID of the
        container's first task. The container's files and private networks are named after that task.
        """
        wanted = {key for key, local in self.tasks.items() if local.status.state not in TERMINAL}
        active = wanted | self._in_flight.keys() | {one.task_id for one in containers if one.alive}
        unstarted = (local for local in self.tasks.values() if local.status.state < TaskState.STARTING)
        holders = active | {key for local in unstarted for key in local.assigned.predecessors}
        return active | {one.first_task_id for one in containers if one.task_id in holders}

    def _has_networks(self, task_id: str) -> bool:
        local = self.tasks.get(task_id)
        return local is not None and bool(local.assigned.networks)

    def _reconcile(self, containers: tuple[Container, ...]) -> None:
        """Plan and dispatch actions until a plan makes no more status changes."""
        # The last poll may show a new container before all its networks were connected.
        new = {item.id: item for item in self._just_created.values()}
        listed = [container for container in containers if container.id not in new] + list(new.values())
        self._completion.watch(self.tasks, listed)
        listed = [self._completion.annotate(one) for one in listed]
        blockers = {key for local in self.tasks.values() for key in local.blockers}
        conditions = self._devices.access, self._shutting_down, self._network.link_errors(), blockers
        settled = self._settled.unchanged(asyncio.get_running_loop().time(), self.tasks, listed, conditions)
        annotated = [one if one.id in settled else self._annotate(one) for one in listed]
        while True:
            node_state = WorkerState(
                node=self._facts(),
                cluster_id=self._cluster_id,
                tasks=self.tasks,
                containers=tuple(annotated),
                complete=self._state.tasks_complete,
                in_flight=frozenset(self._in_flight) | self._just_finished,
                interruptible=frozenset(
                    key
                    for key, (_, action) in self._in_flight.items()
                    if _may_be_cancelled(action) or key in self._executor.stalled_creates
                ),
                networks=self._network.local_networks(),
                booted_at=self._clock.boot_time(),
                payloads=self.payloads,
                devices=self._devices.access,
                shutting_down=self._shutting_down,
                daemon_paths=self._mounts.daemon_paths,
                served_volumes=self._state.served_volumes,
                settled=settled,
            )
            actions = p.plan(self._clock.now(), node_state)
            for action in actions:
                self._dispatch(action)
            if not any(isinstance(action, Report | Forget) for action in actions):
                self.readiness.set_awaited(action for action in actions if isinstance(action, AwaitPorts))
                self._answers.set_awaited(action for action in actions if isinstance(action, AwaitAnswer))
                self._listeners.set_awaited(one for one in actions if isinstance(one, AwaitListeners))
                self._checks.set_awaited(one for one in actions if isinstance(one, AwaitCheck))
                self._settled.record(node_state, listed, actions)
                return

    def _dispatch(self, action: Action) -> None:
        match action:
            case Report():
                local = self.tasks[action.key]
                self.tasks[action.key] = replace(
                    local,
                    status=action.status,
                    stop_reason=action.stop_reason or local.stop_reason,
                    engine_error="",
                )
                self._unsaved = True
                if action.warning:
                    logger.warning(
                        "task started with a warning: task=%s warning=%s", local.assigned.name, action.warning
                    )
                self._session.report(action.key, action.status)
            case Forget():
                self._network.engine_networks.stale |= bool(self.tasks.pop(action.key).assigned.node_networks)
                self._unsaved = True
            case RunHook():
                self._post_start.start(action)
            case Cancel():
                self._in_flight[action.key][0].cancel()
            case AwaitPorts() | AwaitCheck() | AwaitAnswer() | AwaitListeners():
                pass  # handled together at the end of the pass
            case Stop() | Remove() if self._backoff.is_backing_off(action.container_id):
                pass  # a poll is scheduled for the end of the backoff
            case _:
                task = asyncio.create_task(self._execute(action), name=f"{type(action).__name__}")
                self._in_flight[action.key] = (task, action)

    async def _execute(self, action: EngineAction) -> None:
        needs_poll = True
        try:
            if isinstance(action, InspectVolumes | StoreHostname):
                await self._inspect(action)
                needs_poll = False
                return
            if isinstance(action, Start) and action.reuse:
                # Save first, or the next daemon could not tell this run's exit from that of the container's
                # previous run.
                await self._save()
            if isinstance(action, Stop) and action.hooks:
                await run_pre_stop(self._hook_runner, action)
            self._record_result(action, await self._executor.execute(action))
            needs_poll = not isinstance(action, Pull | Create)
        except (EngineUnavailableError, AlreadyCreatedError) as error:
            self._backoff.record_failure(
                action.key, f"Engine action will be retried: action={type(action).__name__} error={error}"
            )
            await asyncio.sleep(RETRY_INTERVAL)
        except MissingVolumesError as error:
            if (local := self.tasks.get(action.key)) is not None:
                self.tasks[action.key] = p.without_volumes(local, error.names)
        except VolumeInUseError as error:
            self._update_task(action.key, blockers=error.container_ids)
            await asyncio.sleep(RETRY_INTERVAL)
        except EngineError as error:
            self._handle_error(action, error)
        except Exception as error:
            # A bug: report it and fail only this task.
            asyncio.get_running_loop().call_exception_handler(
                {
                    "message": f"Engine action crashed: action={type(action).__name__} key={action.key}",
                    "exception": error,
                }
            )
            message = (
                f"internal error in the {type(action).__name__.lower()} step ({error!r}): see the node's log"
            )
            self._handle_error(action, EngineError(message))
        finally:
            self._in_flight.pop(action.key, None)
            if needs_poll:
                self._just_finished.add(action.key)
                self._trigger.refresh()
            else:
                self._trigger.wake()

    def _record_result(self, action: EngineAction, result: str) -> None:
        match action:
            case Pull():
                self._update_task(action.key, prepared=True, image=result)
            case Create():
                self._just_created[action.key] = created_container(result, action)
                self._exits.record_created(result)
                self._update_task(action.key, hooks_passed=0)
            case TakeOver():
                self._exits.record_created(action.container_id)
                self._update_task(action.key, hooks_passed=action.hooks_passed)
            case Start():
                self._completion.record_start(action.container_id)

    async def _inspect(self, action: InspectVolumes | StoreHostname) -> None:
        if isinstance(action, InspectVolumes):
            await self._image_volumes.inspect(action)
        else:
            if self._executor.hostnames:
                await self._executor.hostnames.store(action)
            self._update_task(action.key, hostname_sources=action.sources)

    def _handle_error(self, action: EngineAction, error: EngineError) -> None:
        if isinstance(action, Stop | Remove):
            if not error.missing:
                operation = f"action={type(action).__name__} container={action.container_id}"
                delay = self._backoff.record_failure(
                    action.container_id, f"Engine action failed: {operation} error={error}"
                )
                asyncio.get_running_loop().call_later(delay, self._trigger.refresh)
            return
        if isinstance(action, TakeOver):
            logger.warning("cannot restart a container in place: task=%s error=%s", action.key, error)
        if isinstance(action, InspectVolumes):  # a failed inspection must not stop a running task
            self._update_task(action.key, inspected=Inspected((), action.is_final, (), action.followed))
        elif isinstance(action, StoreHostname):
            self._update_task(action.key, hostname_sources=action.sources)
        elif (local := self.tasks.get(action.key)) is not None:
            self.tasks[action.key] = p.after_error(
                local, action, str(error), missing=error.missing, conflict=error.conflict
            )

    def _report_progress(self, key: str, message: str) -> None:
        local = self.tasks.get(key)
        if local is not None and local.status.state is TaskState.PREPARING:
            self._dispatch(Report(key, replace(local.status, message=message)))

    def _hook_ended(self, action: RunHook, error: str) -> None:
        if error:
            self._update_task(action.key, hook_error=error)
        else:
            self._update_task(action.key, hooks_passed=action.number)
        self.save_soon()

    def _update_task(self, key: str, **changes: object) -> None:
        local = self.tasks.get(key)
        if local is not None:
            self.tasks[key] = replace(local, **changes)

    # ------------------------------------------------------------ journal

    async def _save_change(self) -> None:
        self._unsaved = True
        await self._save()

    async def _save(self) -> None:
        async with self._saving:
            if not self._unsaved:
                return
            self._unsaved = False
            if not await self._backoff.save("task journal", self._disk, journal.save, self._saved_state()):
                self._unsaved = True

    def _saved_state(self) -> journal.SavedState:
        managers = tuple(ManagerPeer(*manager) for manager in self._session.managers)
        return journal.build_saved_state(self.tasks, managers)

    def container_of(self, task_id: str) -> Container | None:
        """Return the task's container from the last listing, or None."""
        return next((container for container in self._containers or () if container.task_id == task_id), None)

    def awaits_restart(self, container: Container) -> bool:
        """Return whether a task has taken the container over, and has yet to start it."""
        return in_place.awaits_start(self.tasks.get(container.task_id), container)

    def run_of(self, task_id: str) -> tuple[Container, in_place.Run] | None:
        """Return the container in which the task runs or ran, and the time span of the task's run in it.

        A later task may have taken that container over. Return None if there is no such container.
        """
        local = self.tasks.get(task_id)
        reused = local.status.reuse.container_id if local and local.status.reuse else ""
        for container in self._containers or ():
            if container.id == reused or container.first_task_id == task_id:
                runs = in_place.runs(self.tasks, container.id, container.first_task_id)
                return container, next(run for run in runs if run.task_id == task_id)
        return None


def _may_be_cancelled(action: EngineAction) -> bool:
    """Return whether to cancel an action when its task must stop: it can take long, and is of no use then."""
    if isinstance(action, InspectVolumes):
        return not action.is_final
    return isinstance(action, Pull | StoreHostname)


@contextmanager
def _run_if_slow(seconds: float, work: Callable[[], Coroutine[None, None, None]]) -> Iterator[None]:
    """If the block takes longer than `seconds`, run `work` concurrently until the block ends."""
    started: list[asyncio.Task[None]] = []
    timer = asyncio.get_running_loop().call_later(
        seconds, lambda: started.append(asyncio.create_task(work()))
    )
    try:
        yield
    finally:
        timer.cancel()
        for task in started:
            task.cancel()
