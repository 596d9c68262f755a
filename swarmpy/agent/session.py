"""The agent's session with the leader: leader discovery, heartbeats, status reports and incoming messages.

The latest status of each task is kept until the leader acknowledges it. A new session resends all statuses,
so none is lost in a leader change.
"""

import asyncio
import logging
from collections.abc import AsyncGenerator, Callable
from contextlib import asynccontextmanager, suppress

from msgspec.structs import replace

from swarmpy.agent.leader_watch import LeaderWatch
from swarmpy.model import messages as m
from swarmpy.model.lifecycle import TaskState
from swarmpy.model.objects import NodeDescription, TaskStatus
from swarmpy.ports import Channel, Entropy, RemoteError, RpcTransport, TransportError
from swarmpy.ports.system import NetworkWait
from swarmpy.streams.lateness import slowdown
from swarmpy.streams.timers import coalesced

logger = logging.getLogger(__name__)

BATCH_DELAY = 0.05
"""Seconds for which new statuses are batched into one message."""
TRANSIENT_STATES = frozenset({TaskState.ACCEPTED, TaskState.PREPARING, TaskState.STARTING})
"""Intermediate states that nothing waits for."""
TRANSIENT_BATCH_DELAY = 1.0
"""Seconds for which transient states are batched. Each message costs a Raft log write."""
MAX_BATCH_SIZE = 1000
"""Maximum statuses per message."""
MAX_UNACKED_BATCHES = 4
"""Maximum unacknowledged status batches. While Raft is slow, statuses accumulate here and the leader keeps
reading this node's other messages.
"""
MIN_RECONNECT_DELAY, MAX_RECONNECT_DELAY = 0.1, 2.0
"""Bounds in seconds of the reconnect delay, which doubles and has jitter."""
MAX_MISSED_HEARTBEATS = 30.0
"""Heartbeat periods without a message from the leader before the session is abandoned. The transport finds a
dead connection much sooner, and `LeaderWatch` a new leader.
"""
LATE_REPLY = 1.0
"""Seconds after which the reply to a heartbeat is overdue."""
DIAL_TIMEOUT = 2.0
"""Seconds allowed for opening a session."""
CLOSE_TIMEOUT = 0.1
"""Seconds for which a session's closing handshake delays the next session. It goes on in the background."""
ADDRESS_POLL_INTERVAL, ADDRESS_STABLE_POLLS = 0.5, 3
"""Seconds between polls of the node's address, and the consecutive polls that must see the same new one. A
brief link flap is ignored.
"""

REVOKED_CODE = "revoked"
UNKNOWN_NODE_CODE = "NotFound"


class NodeRemovedError(Exception):
    """The node has been removed from the cluster."""


class DuplicateNodeError(Exception):
    """Another machine is running with this node's identity."""


@asynccontextmanager
async def _close_on_exit(channel: Channel) -> AsyncGenerator[None]:
    """Close the channel when the block exits. A session must not send heartbeats once it stops reporting."""
    try:
        with suppress(TransportError):
            yield
    finally:
        await _close(channel)


async def _close(channel: Channel) -> None:
    with suppress(TimeoutError):
        async with asyncio.timeout(CLOSE_TIMEOUT):
            await channel.close()


class Session:
    """Maintains the session with the leader, reconnecting as needed.

    `on_message` receives the leader's messages. `all_statuses` is called when a session begins.
    `local_manager` returns the address of this node's own manager, or "" to use the advertised one.
    `lost_peers` returns the addresses of unreachable overlay peers, sent with each heartbeat.
    `instance` identifies this run of the agent; see `messages.Claim`. `running_tasks` answers a leader
    that was restored from a backup. Without `wait_for_network`, the address is polled all the time.
    """

    def __init__(  # noqa: PLR0913  ports and callbacks
        self,
        node_id: str,
        transport: RpcTransport,
        entropy: Entropy,
        managers: list[tuple[str, str]],
        address: Callable[[], str],
        describe: Callable[[], NodeDescription],
        on_message: Callable[[m.LeaderMessage], None],
        all_statuses: Callable[[], list[tuple[str, TaskStatus]]],
        *,
        local_manager: Callable[[], str] = str,
        lost_peers: Callable[[], tuple[str, ...]] = tuple,
        instance: int = 0,
        running_tasks: Callable[[], list[m.RunningTask] | None] = list,
        wait_for_network: NetworkWait | None = None,
    ) -> None:
        self._wait_for_network = wait_for_network
        self._instance = instance
        self._running_tasks = running_tasks
        self._local_manager = local_manager
        self._lost_peers = lost_peers
        self._node_id = node_id
        self._transport = transport
        self._entropy = entropy
        self._address = address
        self._describe = describe
        self._on_message = on_message
        self._all_statuses = all_statuses
        self.managers = managers
        self.connected = False
        self.unknown_node_error = ""
        """The error from a leader that does not know this node, or ""."""
        self._dialed_address = self._last_leader_address = ""
        """Where a leader was last reached. Its advertised address may be unreachable."""
        self._advertised = ""
        self._reconnect_delay = MIN_RECONNECT_DELAY
        self._pending: dict[str, TaskStatus] = {}
        self._unacked: dict[int, dict[str, TaskStatus]] = {}
        self._batch_number = 0
        self._backlogged = False
        """Whether statuses are waiting for earlier batches to be acknowledged."""
        self._report_due = asyncio.Event()
        self._transient_timer: asyncio.TimerHandle | None = None
        self._seq = 0
        self._applied = self._reported = m.Applied(seq=0)
        self._partial_tasks: tuple[m.AssignedTask, ...] = ()
        """The tasks received so far of an assignment that spans several messages."""
        self._last_received = 0.0
        self._heartbeat_period = 1.0
        self._welcomed = asyncio.Event()
        self._period_changed = asyncio.Event()
        self._description_changed = False
        self._latest: dict[type[m.AgentMessage], m.AgentMessage] = {}
        self._latest_sent: set[type[m.AgentMessage]] = set()

    def claim(self) -> m.Claim:
        """Return this agent's claim to the node's identity."""
        established = bool(self._last_leader_address)
        return m.Claim(instance=self._instance, address=self._address(), established=established)

    def report(self, task_id: str, status: TaskStatus) -> None:
        """Queue a task status, replacing any unacknowledged older one."""
        self._pending[task_id] = status
        if status.state not in TRANSIENT_STATES:
            self._report_due.set()
        elif (
            self._transient_timer is None or self._transient_timer.when() <= asyncio.get_running_loop().time()
        ):
            self._transient_timer = asyncio.get_running_loop().call_later(
                TRANSIENT_BATCH_DELAY, self._report_due.set
            )

    @property
    def has_unacked_statuses(self) -> bool:
        """Whether the leader has yet to commit a reported status."""
        return bool(self._pending)

    @property
    def is_responsive(self) -> bool:
        """Whether a leader answers heartbeats. In a partition, this turns false long before `connected`."""
        silence = asyncio.get_running_loop().time() - self._last_received
        return self.connected and silence <= (self._heartbeat_period + LATE_REPLY) * slowdown()

    def report_applied(
        self, seq: int, busy: tuple[str, ...] = (), *, transferring: tuple[str, ...] = ()
    ) -> None:
        """Report that this session's network tables up to `seq` are in effect; see `m.Applied`."""
        seq = max(seq, self._applied.seq)  # sequence numbers are per session
        applied = m.Applied(seq=seq, busy=busy, transferring=transferring)
        if self.connected and applied != self._applied:
            self._applied = applied
            self._report_due.set()

    def update_managers(self, managers: tuple[m.ManagerPeer, ...]) -> None:
        """Replace the list of known managers, unless the new one is empty."""
        if managers:
            self.managers = [(manager.node_id, manager.address) for manager in managers]

    def redirect(self, managers: list[tuple[str, str]]) -> None:
        """Forget all manager addresses but these. Call it only while `run` is not running."""
        self.managers = managers
        self._last_leader_address = self._last_leader_address and managers[0][1]

    def report_description(self) -> None:
        """Queue the current node description for the leader."""
        self._description_changed = True
        self._report_due.set()

    def report_latest(self, kind: type[m.AgentMessage], report: m.AgentMessage | None) -> None:
        """Queue a feature's report if it has changed. Each new session gets it again, until it is None."""
        if report is None:
            self._latest.pop(kind, None)
        elif report != self._latest.get(kind):
            self._latest[kind] = report
            self._latest_sent.discard(kind)
            self._report_due.set()

    async def run(self) -> None:
        """Maintain a session until cancelled. Raises NodeRemovedError or DuplicateNodeError."""
        self._reconnect_delay = MIN_RECONNECT_DELAY
        while True:
            for address in self._candidates():
                if await self._try_manager(address):
                    self._reconnect_delay = MIN_RECONNECT_DELAY
                    break
            await asyncio.sleep(self._reconnect_delay * slowdown() * self._entropy.uniform(0.5, 1.0))
            self._reconnect_delay = min(2 * self._reconnect_delay, MAX_RECONNECT_DELAY)

    def dial_address(self, advertised: str) -> str:
        """Return where to dial a manager. Behind NAT, a node may not reach its own advertised address."""
        is_own = (self._node_id, advertised) in self.managers
        return (self._local_manager() or advertised) if is_own else advertised

    def _dialable_managers(self) -> list[tuple[str, str]]:
        return [(node_id, self.dial_address(at)) for node_id, at in self.managers if at]

    def _candidates(self) -> list[str]:
        addresses = [at for _, at in self._dialable_managers()]
        if len(addresses) > 1:
            shift = int(self._entropy.uniform(0, len(addresses)))
            addresses = addresses[shift:] + addresses[:shift]
        return (
            addresses
            if self._last_leader_address in ("", *addresses)
            else [*addresses, self._last_leader_address]
        )

    async def _try_manager(self, address: str) -> bool:
        """Run a session with `address`, following leader redirects. Return whether one was established."""
        tried: set[str] = set()
        while address and address not in tried:
            tried.add(address)
            try:
                return await self._follow_leader(address)
            except RemoteError as rejected:
                self._raise_if_final(rejected)
                if rejected.code != "NotLeader":
                    previous = self.unknown_node_error
                    self.unknown_node_error = rejected.message if rejected.code == UNKNOWN_NODE_CODE else ""
                    level = logging.DEBUG if previous == rejected.message else logging.INFO
                    logger.log(level, "session rejected: manager=%s error=%s", address, rejected.message)
                    return False
                address = str(rejected.data.get("leader") or "")
            except TransportError as error:
                logger.debug("cannot open session: manager=%s error=%s", address, error)
                return False
        return False

    @staticmethod
    def _raise_if_final(rejected: RemoteError) -> None:
        if REVOKED_CODE in (rejected.code, rejected.data.get("reason")):
            raise NodeRemovedError(rejected.message)
        if rejected.data.get("reason") == m.DUPLICATE_REASON:
            raise DuplicateNodeError(rejected.message)

    async def _follow_leader(self, address: str) -> bool:
        """Like `_run_session`, but move on to another manager as soon as that is known to lead."""
        while True:
            watch = LeaderWatch(self._transport, address, self._dialable_managers)
            session = asyncio.create_task(self._run_session(address, watch))
            successor = asyncio.create_task(watch.wait_for_successor())
            try:
                await asyncio.wait((session, successor), return_when=asyncio.FIRST_COMPLETED)
                if session.done():
                    return session.result()
            finally:
                session.cancel()
                successor.cancel()
                await asyncio.gather(session, successor, return_exceptions=True)
            address = successor.result()
            self._reconnect_delay = MIN_RECONNECT_DELAY
            logger.info("another manager leads, reconnecting: manager=%s", address)

    async def _run_session(self, address: str, watch: LeaderWatch) -> bool:
        self._advertised = self._address()
        self._dialed_address = address
        loop = asyncio.get_running_loop()
        hello = m.Hello(
            node_id=self._node_id, description=self._describe(), address=self._advertised, claim=self.claim()
        )
        channel = await self._transport.open(address, "session", m.to_body(hello), timeout=DIAL_TIMEOUT)
        watch.manager_id = channel.peer.node_id
        self._last_received = loop.time()
        self._seq = 0
        self._unacked = {}
        self._applied = self._reported = m.Applied(seq=0)
        self._partial_tasks = ()
        self._latest_sent.clear()
        self._welcomed.clear()
        loops = self._heartbeat_loop(channel, watch), self._report_loop(channel), self._watch_address(channel)
        helpers = [asyncio.ensure_future(loop) for loop in loops]
        try:
            while True:
                message = m.decode_leader_message(await channel.recv())
                self._last_received = loop.time()
                watch.on_message(message)
                if isinstance(message, m.Ping):
                    await channel.send(m.to_body(m.Pong(number=message.number)))
                elif isinstance(message, m.TasksRequest):
                    if (running := self._running_tasks()) is None:
                        return False  # the next session is asked again
                    for answer in (*running, m.RunningTask()):
                        await channel.send(m.to_body(answer))
                elif message is not None and not self._handle(message):
                    return self.connected
        except RemoteError:
            raise
        except (TransportError, ValueError) as error:
            logger.info("session ended: manager=%s error=%s", address, error)
            return self.connected
        finally:
            self.connected = False
            for helper in helpers:
                helper.cancel()
            await asyncio.gather(*helpers, return_exceptions=True)
            await _close(channel)

    def _handle(self, message: m.LeaderMessage) -> bool:
        """Handle one message. Return False to end the session."""
        match message:
            case m.Welcome():
                self.connected, self.unknown_node_error, self._last_leader_address = (
                    True,
                    "",
                    self._dialed_address,
                )
                self._heartbeat_period = message.heartbeat_seconds
                self._welcomed.set()
                self._pending = {**dict(self._all_statuses()), **self._pending}
                self._report_due.set()
                self.update_managers(message.managers)
            case m.ClusterUpdate():
                self._set_heartbeat_period(message.heartbeat_seconds)
                self.update_managers(message.managers)
            case m.Assignments() | m.NetworkUpdates():
                if message.seq != self._seq + 1:
                    logger.warning(
                        "session message out of sequence, reconnecting: seq=%d previous=%d",
                        message.seq,
                        self._seq,
                    )
                    return False
                self._seq = message.seq
                if isinstance(message, m.Assignments):
                    self._partial_tasks += message.tasks
                    if message.more:
                        return True
                    message = replace(message, tasks=self._partial_tasks)
                    self._partial_tasks = ()
            case m.LogsSubscribe() | m.StreamRequest() | m.DiagnoseRequest():
                message = replace(message, address=self.dial_address(message.address))
            case m.StatusAck():
                self._on_ack(message.number)
            case m.Goodbye() if message.removed:
                raise NodeRemovedError(message.reason)
            case m.Goodbye():
                return False
        self._on_message(message)
        return True

    def _on_ack(self, batch_number: int) -> None:
        for key, status in self._unacked.pop(batch_number, {}).items():
            if self._pending.get(key) == status:
                del self._pending[key]
        if self._backlogged:
            self._report_due.set()

    def _set_heartbeat_period(self, seconds: float) -> None:
        """Change the period and send a heartbeat at once, which confirms the change to the leader."""
        if seconds not in (0, self._heartbeat_period):
            self._heartbeat_period = seconds
            self._period_changed.set()

    async def _heartbeat_loop(self, channel: Channel, watch: LeaderWatch) -> None:
        loop = asyncio.get_running_loop()
        async with _close_on_exit(channel):
            # Wait for the period in the Welcome: the previous leader's may have been shorter.
            with suppress(TimeoutError):
                async with asyncio.timeout(coalesced(self._heartbeat_period)):
                    await self._welcomed.wait()
            while True:
                with suppress(TimeoutError):
                    async with asyncio.timeout(coalesced(self._heartbeat_period)):
                        await self._period_changed.wait()
                self._period_changed.clear()
                timeout = MAX_MISSED_HEARTBEATS * self._heartbeat_period
                if loop.time() - self._last_received > timeout and not channel.has_partial_message:
                    logger.info("leader is unresponsive, reconnecting")
                    break
                watch.on_heartbeat()
                await channel.send(
                    m.to_body(
                        m.Heartbeat(
                            seq=self._seq, unreachable=self._lost_peers(), interval=self._heartbeat_period
                        )
                    )
                )

    async def _watch_address(self, channel: Channel) -> None:
        """End the session when the node's address changes.

        The connection from the old address may be dead without any error, and the node would be marked down.
        """
        previous = self._advertised
        stable_polls = 0
        async with _close_on_exit(channel):
            while stable_polls < ADDRESS_STABLE_POLLS:
                await asyncio.sleep(coalesced(ADDRESS_POLL_INTERVAL))
                if self._wait_for_network and not stable_polls:
                    await self._wait_for_network(lambda: self._address() != self._advertised)
                current = self._address()
                if current in ("", self._advertised):
                    stable_polls = 0
                elif current == previous:
                    stable_polls += 1
                else:
                    stable_polls = 1
                previous = current
            logger.info("node address changed, reconnecting")

    async def _report_loop(self, channel: Channel) -> None:
        async with _close_on_exit(channel):
            while True:
                await self._report_due.wait()
                await self._send_applied(channel)
                await asyncio.sleep(BATCH_DELAY)
                self._report_due.clear()
                if not self.connected:
                    continue
                await self._send_applied(channel)
                if self._description_changed:
                    self._description_changed = False
                    await channel.send(m.to_body(m.DescriptionUpdate(description=self._describe())))
                await self._send_latest(channel)
                await self._send_statuses(channel)

    async def _send_latest(self, channel: Channel) -> None:
        for kind in list(self._latest):
            if kind in self._latest and kind not in self._latest_sent:
                self._latest_sent.add(kind)
                await channel.send(m.to_body(self._latest[kind]))

    async def _send_applied(self, channel: Channel) -> None:
        """Send the applied sequence number without batching, because a task's stop may be waiting for it."""
        if self.connected and self._applied != self._reported:
            self._reported = self._applied
            await channel.send(m.to_body(self._reported))

    async def _send_statuses(self, channel: Channel) -> None:
        if self._transient_timer is not None:  # transient statuses go out with this batch
            self._transient_timer.cancel()
            self._transient_timer = None
        in_flight = {key: status for batch in self._unacked.values() for key, status in batch.items()}
        unsent = [(key, status) for key, status in self._pending.items() if in_flight.get(key) != status]
        offsets = range(0, len(unsent), MAX_BATCH_SIZE)
        window = MAX_UNACKED_BATCHES - len(self._unacked)
        self._backlogged = len(offsets) > window
        for start in offsets[:window]:
            items = tuple(unsent[start : start + MAX_BATCH_SIZE])
            self._batch_number += 1
            self._unacked[self._batch_number] = dict(items)
            await channel.send(m.to_body(m.StatusBatch(number=self._batch_number, items=items)))
