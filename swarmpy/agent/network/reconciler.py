"""The network reconciler: keeps links, load balancers, the routing mesh and DNS in line with the tables.

Applies the actions from `plan.agent.network.reconcile` as soon as an input changes, and polls the kernel
periodically to repair drift.
"""

import asyncio
import logging
from collections.abc import Callable, Iterator, Mapping
from contextlib import suppress
from dataclasses import dataclass, field
from itertools import groupby
from math import inf
from typing import Protocol

from swarmpy.agent import journal
from swarmpy.agent.backoff import Backoff
from swarmpy.agent.local_state import LocalState
from swarmpy.agent.network.drift import DriftLog
from swarmpy.agent.network.firewall import OverlaySecurity, clear_dataplane
from swarmpy.agent.network.links import LinkCache
from swarmpy.agent.network.pending_endpoints import JOIN_TIMEOUT, PendingEndpoints, starting_endpoints
from swarmpy.agent.network.rules import RuleManager
from swarmpy.agent.poll_interval import Throttle, drift_throttle
from swarmpy.model.messages import NetworkUpdates
from swarmpy.model.network.dataplane import DnsAnswer, DnsQuery, ObservedLink
from swarmpy.model.network.tables import NetworkTable, apply_delta
from swarmpy.plan.agent.network import firewall, local_tables
from swarmpy.plan.agent.network import reconcile as p
from swarmpy.plan.agent.network.dns import Resolver, upstreams
from swarmpy.plan.agent.network.endpoints import LocalNetwork, local_networks
from swarmpy.plan.agent.network.paths import Findings, steer, unreachable_in
from swarmpy.ports import Disk, NetworkError, NetworkPorts
from swarmpy.streams.task_group import TaskGroup
from swarmpy.streams.timers import RESOLUTION, coalesced

logger = logging.getLogger(__name__)

VERIFY_INTERVAL = 0.5
"""Seconds between checks of the VXLAN firewall for drift. Failed actions are retried at the same interval."""
RULES_VERIFY_TICKS = 2
"""Firewall checks per check of the load balancers and IPsec."""
LINK_POLL_TICKS = 10
"""Firewall checks per poll of links and forwarding entries."""
ROLLOUT_PAUSE = 2.0
"""Seconds without a table update after which a rollout counts as over."""
ROLLOUT_VERIFY_INTERVAL = 5.0
"""Seconds between checks of the load balancers until then. After each update, a check reads all rules."""
MAX_CONCURRENT_SANDBOXES = 8
"""Maximum sandboxes programmed at once. Each spends most of its time waiting for the kernel."""
MAX_PASSES = 3
"""Maximum planning passes per iteration. The second does what the first enabled; the third is usually
empty.
"""


class LinkListener(Protocol):
    """Receives the result of each poll of the kernel's links."""

    def links_polled(
        self, links: Mapping[str, ObservedLink], tables: Mapping[str, NetworkTable], started_at: float
    ) -> None:
        """Handle a poll that began at event loop time `started_at`. Both mappings are keyed by network ID."""


@dataclass(slots=True)
class _Pacing:
    """The throttles for new backends, which every sandbox has to add, and what the current pass postpones."""

    additions: Throttle = field(default_factory=lambda: Throttle(idle_factor=3.0, max_delay=5.0))
    first_backends: Throttle = field(default_factory=lambda: Throttle(idle_factor=8.0, max_delay=2.0))
    defer_additions: bool = False
    defer_first_backends: bool = False
    backend_removed: bool = False
    """Whether the leader has removed a backend since the last iteration began."""
    updated_at: float = -inf
    verified_at: float = -inf

    def postpones_check(self, now: float) -> bool:
        """Return whether a rollout is under way, and the rules were checked recently enough."""
        return now < min(self.updated_at + ROLLOUT_PAUSE, self.verified_at + ROLLOUT_VERIFY_INTERVAL)


class NetworkReconciler:
    """Reconciles the node's kernel with the network tables, for the containers in `state`.

    `on_ready` is called when the set of fully programmed containers changes, and `on_applied` with the
    sequence number up to which all tables are in effect. `complete` is true once the leader has sent all
    networks.
    """

    def __init__(
        self,
        node_id: str,
        address: str,
        ports: NetworkPorts,
        disk: Disk,
        state: LocalState,
        link_listener: LinkListener,
        on_ready: Callable[[], None],
        on_applied: Callable[[int], None],
    ) -> None:
        self._node_id = node_id
        self._address = address
        self.ports = ports
        self._disk = disk
        self._state = state
        self._link_listener = link_listener
        self._on_ready = on_ready
        self._on_applied = on_applied
        self.tunnel_address = ""
        self.tables: dict[str, NetworkTable] = {}
        self._received: dict[str, NetworkTable] = {}
        """The tables as the leader sent them. They differ from `tables` only after a restore."""
        self.complete = False
        self._seq = 0
        self._session_number = 0
        self.links = LinkCache(ports.overlay)
        self.drift = DriftLog()
        self._rules = RuleManager(ports, self.drift)
        self._security = OverlaySecurity(ports)
        self._pending = PendingEndpoints()
        self._preprogram_tasks = set[asyncio.Task[None]]()
        self._ready_sandboxes = frozenset[str]()
        self._sandbox_tables = local_tables.SandboxTables()
        self._pacing = _Pacing()
        self._link_checks = drift_throttle(30.0)
        self._rule_checks = drift_throttle(5.0)
        self._converged_state: p.NetworkState | None = None
        """The last state that needed no actions. An equal state skips planning."""
        self._wake = asyncio.Event()
        self._resolver: Resolver | None = None
        self._unsaved = False
        self._inputs_changed = True
        self.reserved_ports = frozenset[int]()
        self.problems: dict[str, str] = {}
        self._backoff = Backoff(logger)
        self.probe_key = b""
        self._lost_peers = frozenset[str]()
        self._cut_off_peers = frozenset[str]()
        self._partitioned_peers = frozenset[str]()
        self.paths = Findings()
        self._persist_probe_key = True
        self._effective_tables: dict[str, NetworkTable] | None = None
        self._saved_upstreams: dict[str, tuple[str, ...]] = {}
        self._waiters: list[asyncio.Future[None]] = []
        ports.dns.set_resolver(self.resolve)

    # ------------------------------------------------------------ desired state

    def restore(self, saved: journal.SavedNetworks) -> None:
        """Restore the tables and the probe key from the journal."""
        self.tables, self.probe_key = dict(saved.tables), saved.probe_key
        self.paths = Findings(saved.broken_paths, saved.broken_paths)
        self.changed()

    def update_tables(self, message: NetworkUpdates) -> None:
        """Apply table updates from the leader."""
        backends = local_tables.backend_ids(self.tables)
        if message.full:
            self._received = {}
            self.complete = True
        else:
            self._pacing.updated_at = asyncio.get_running_loop().time()
        for delta in message.deltas:
            self._received[delta.head.id] = apply_delta(self._received.get(delta.head.id), delta)
        for network_id in message.removed:
            self._received.pop(network_id, None)
        self.tables = {
            key: local_tables.keep_endpoints(table, self.tables.get(key), message.awaited)
            for key, table in self._received.items()
        }
        if not backends <= local_tables.backend_ids(self.tables):
            self._pacing.backend_removed = True
        self._seq = message.seq
        self._unsaved = True
        self.changed()

    def begin_session(self, probe_key: bytes) -> None:
        """Reset the sequence number for a new session and store its probe key."""
        self._seq = 0
        self._session_number += 1
        self._unsaved |= self.probe_key != probe_key
        self.probe_key = probe_key

    def set_probe_key(self, probe_key: bytes) -> None:
        """Store a probe key that changed during the session."""
        if probe_key != self.probe_key:
            self.probe_key = probe_key
            self._unsaved = True
            self.changed()

    def persist_probe_key(self, persist: bool) -> None:
        """Set whether the probe key is saved with the tables."""
        if persist != self._persist_probe_key:
            self._persist_probe_key = persist
            self._unsaved = True
            self.wake_up()

    def set_lost_peers(self, lost_peers: frozenset[str]) -> None:
        """Stop sending traffic to tasks on the nodes with these addresses."""
        self._lost_peers = lost_peers
        self.changed()

    def set_cut_off_peers(self, addresses: frozenset[str]) -> None:
        """Treat the peers that the tunnel does not reach as lost, even those that have never replied."""
        if addresses != self._cut_off_peers:
            self._cut_off_peers = addresses
            self.changed()

    def set_partitioned_peers(self, addresses: frozenset[str]) -> None:
        """Treat the peers beyond a partition as lost. Probes declare no loss unless another peer replies."""
        self._partitioned_peers = addresses
        self.changed()

    def set_paths(self, paths: Findings) -> None:
        """Treat peers as lost on the networks that use a broken path."""
        if paths != self.paths:
            self._unsaved |= paths.reported != self.paths.reported
            self.paths = paths
            self.changed()

    @property
    def is_unavailable(self) -> bool:
        """Whether a path is broken, and the leader or else a peer says that another node serves better."""
        if not self.paths.broken:
            return False
        return self.paths.yields or any(self._node_id in one.unavailable for one in self.tables.values())

    @property
    def is_mesh_failing(self) -> bool:
        """Whether the last attempt to program the routing mesh failed, as at boot without an Engine."""
        return p.SetMesh.__name__ in self.problems

    @property
    def lost_peers(self) -> frozenset[str]:
        """The addresses of the nodes that this one does not reach on the ingress network."""
        broken = (unreachable_in(one, self.paths.broken) for one in self.tables.values() if one.ingress)
        return self._lost_everywhere().union(*broken)

    def _lost_everywhere(self) -> frozenset[str]:
        return self._lost_peers | self._cut_off_peers | self._partitioned_peers

    @property
    def effective_tables(self) -> dict[str, NetworkTable]:
        """The tables with the unreachable and the avoided endpoints marked as not serving."""
        if self._effective_tables is None:
            lost = self._lost_everywhere()
            self._effective_tables = {
                key: steer(table, self._node_id, lost, self.paths.broken)
                for key, table in self.tables.items()
            }
        return self._effective_tables

    def clear_tables(self) -> None:
        """Drop all tables, so that every network is removed."""
        self.tables = {}
        self._received = {}
        self.complete = True
        self.changed()

    def changed(self) -> None:
        """Invalidate derived state and request a pass, after a change to tables, peers or containers."""
        self._effective_tables = None
        self._inputs_changed = True
        self.tasks_changed()
        self.wake_up()

    def tasks_changed(self) -> None:
        """Invalidate the resolver and the DNS cache, because tasks can set their own upstream servers."""
        self._resolver = None
        self.ports.dns.invalidate_cache()

    def wake_up(self) -> None:
        """Request a reconciliation pass."""
        self._wake.set()

    def local_networks(self) -> Mapping[str, LocalNetwork]:
        """Return the network details needed to create containers, by network ID."""
        return local_networks(self.tables, self._node_id)

    def is_ready(self, task_id: str) -> bool:
        """Return whether the sandbox of the task's container is fully programmed."""
        sandbox = (self._state.sandboxes() or {}).get(task_id)
        return sandbox is not None and sandbox.path in self._ready_sandboxes

    # ------------------------------------------------------------ DNS

    def resolve(self, query: DnsQuery) -> DnsAnswer:
        """Answer a DNS query from a local container."""
        if self._resolver is None:
            self._resolver = Resolver(self.effective_tables, self._upstreams())
        return self._resolver.answer(query)

    def _upstreams(self) -> dict[str, tuple[str, ...]]:
        tasks = (task.assigned for task in self._state.tasks.values())
        return upstreams(tasks, self.effective_tables) | self._state.standalone_upstreams

    # ------------------------------------------------------------ reconciliation loop

    async def run(self) -> None:
        """Reconcile until cancelled. Kernel state is left in place."""
        try:
            await self._run()
        finally:
            for task in self._preprogram_tasks:
                task.cancel()
            if self._preprogram_tasks:  # an empty gather() would create an event loop if none is running
                await asyncio.gather(*self._preprogram_tasks, return_exceptions=True)

    async def _run(self) -> None:
        ticks = 0
        clock = asyncio.get_running_loop().time
        verify_at = clock() + VERIFY_INTERVAL
        while True:
            self._wake.clear()
            waiters = self._waiters
            self._waiters = []
            if waiters or self.links.cached is None:
                await self._poll_links()
                ticks = 0
            elif ticks >= LINK_POLL_TICKS and self._link_checks.is_due():
                with self._link_checks.run():
                    await self._poll_links()
                ticks = 0
            if waiters:
                await self._verify(full=True)
            delay = await self._iterate(may_defer=not waiters)
            for waiter in waiters:
                if not waiter.done():
                    waiter.set_result(None)
            await self._save()
            skippable = max(0, LINK_POLL_TICKS - 1 - ticks) if self._is_unused() else 0
            with suppress(TimeoutError):
                async with asyncio.timeout_at(min(verify_at, clock() + delay) + skippable * VERIFY_INTERVAL):
                    await self._wake.wait()
            overdue = clock() + RESOLUTION - verify_at
            if overdue >= 0:  # a deadline, so that frequent wake-ups cannot starve it
                verify_at = clock() + coalesced(VERIFY_INTERVAL)
                ticks += 1 + min(skippable, int(overdue / VERIFY_INTERVAL))
                await self._security.verify_firewall()
                is_due = ticks % RULES_VERIFY_TICKS == 0 and self._rule_checks.is_due()
                if is_due and not self._pacing.postpones_check(clock()):
                    with self._rule_checks.run():
                        await self._verify(full=False)

    def _is_unused(self) -> bool:
        """Return whether the node has no network and nothing left to do, so that no rule can drift."""
        if self.tables or self.links.cached or self._unsaved or self._pacing.defer_additions:
            return False
        return self.complete and self._converged_state is not None

    async def _iterate(self, *, may_defer: bool) -> float:
        """Reconcile and acknowledge the tables. Return the seconds until postponed work may be due."""
        clock = asyncio.get_running_loop().time
        started = clock()
        pacing = self._pacing
        seq = self._seq
        session = self._session_number
        defer_additions = may_defer and not pacing.additions.is_due()
        # The leader waits for the acknowledgement of a removal, and that covers the first backends too.
        defer_first = may_defer and not pacing.backend_removed and not pacing.first_backends.is_due()
        pacing.backend_removed = False
        pacing.defer_additions = defer_additions
        pacing.defer_first_backends = defer_first
        state = self.current_state()
        lacks_first = (defer_first or state != self._converged_state) and p.lacks_first_backends(state)
        clean = await self._reconcile(state)
        if not defer_additions:
            pacing.additions.record_run(started, clock())
        if lacks_first and not defer_first:
            pacing.first_backends.record_run(started, clock())
        if not clean:
            return VERIFY_INTERVAL
        if lacks_first and defer_first:
            return pacing.first_backends.delay(clock())
        if seq and session == self._session_number:
            self._on_applied(seq)
        if pacing.defer_additions:
            return pacing.additions.delay(clock())
        return VERIFY_INTERVAL

    async def reconcile_now(self) -> None:
        """Verify and repair everything now. Returns after the pass, even if some actions failed."""
        done = asyncio.get_running_loop().create_future()
        self._waiters.append(done)
        self.wake_up()
        await done

    async def _poll_links(self) -> None:
        started = asyncio.get_running_loop().time()
        try:
            links = await self.links.refresh()
            self.problems.pop("links", None)
            self._link_listener.links_polled(links, self.tables, started)
        except NetworkError as error:
            self._report_problem("links", error)

    async def _verify(self, *, full: bool) -> None:
        """Mark drifted rules for reprogramming. Unless `full`, yield to pending updates."""
        running = {sandbox.path for sandbox in (self._state.sandboxes() or {}).values() if sandbox.path}
        if await self._rules.verify(running, None if full else self._wake.is_set):
            self._pacing.verified_at = asyncio.get_running_loop().time()
            await self._security.verify_ipsec()

    def current_state(self) -> p.NetworkState:
        """Return the planner's input."""
        running = self._state.sandboxes()
        rules = self._rules
        polled_at = self._state.standalone_polled_at
        # An endpoint that joined after the last poll is still pending.
        now = min(asyncio.get_running_loop().time(), polled_at)
        sandboxes = {key: one.path for key, one in (running or {}).items() if one.path}
        endpoints = live_endpoints = None
        if running is not None:
            rules.retain({*sandboxes.values(), *self._pending.paths(now)})
        if running is not None and polled_at >= 0:
            live_endpoints = self._pending.endpoints(now) | {
                endpoint_id for item in running.values() for endpoint_id in item.endpoints
            }
            endpoints = live_endpoints | starting_endpoints(
                self.links.cached or {}, self._state.tasks, complete=self._state.tasks_complete
            )
        return p.NetworkState(
            node_id=self._node_id,
            local=self.local_address(),
            tables=self.effective_tables,
            links=self.links.cached,
            sandboxes=sandboxes,
            programmed=rules.tables(),
            mesh=rules.mesh,
            mesh_known=rules.mesh_known,
            reserved_ports=self.reserved_ports,
            dns_addresses=rules.dns_addresses,
            endpoints=endpoints,
            live_endpoints=live_endpoints,
            security=self._security.state(),
            complete=self.complete,
            defer_additions=self._pacing.defer_additions,
            defer_first_backends=self._pacing.defer_first_backends,
            ready=self._ready_sandboxes,
            cache=self._sandbox_tables,
        )

    def local_address(self) -> str:
        """Return this node's VTEP address as other nodes know it."""
        return local_tables.local_vtep(self.tables, self._node_id) or self.tunnel_address or self._address

    async def _reconcile(self, state: p.NetworkState) -> bool:
        """Plan and apply actions, and return whether all succeeded.

        Updates can arrive faster than they are applied, so work left after `MAX_PASSES` waits for the next
        iteration and does not starve the rest of the loop.
        """
        if state == self._converged_state:
            self._inputs_changed = False
            return True
        self._converged_state = None  # parts of it are mutated from here on
        failed: set[str] = set()
        for _ in range(MAX_PASSES):
            if self.links.stale:
                await self._poll_links()
                state = self.current_state()
            actions = [item for item in p.plan(state) if not p.is_blocked(item, failed, self.tables)]
            if not actions:
                break
            for is_balancer, batch in groupby(actions, lambda item: isinstance(item, p.ProgramBalancer)):
                queue = iter(tuple(batch))
                async with TaskGroup() as group:
                    concurrency = MAX_CONCURRENT_SANDBOXES if is_balancer else 1
                    for _ in range(concurrency):
                        group.create_task(self._execute(queue, failed))
            self._pacing.defer_additions = True  # leave new non-urgent work to the next iteration
            self._pacing.defer_first_backends = True
            state = self.current_state()
        else:
            self.wake_up()
        self._update_ready(state)
        self.problems = {key: text for key, text in self.problems.items() if key in {"links", *failed}}
        clean = not failed and self.links.cached is not None and state.endpoints is not None
        converged = clean and not actions
        self._inputs_changed &= not converged
        self._converged_state = state if converged else None
        return clean

    async def _execute(self, actions: Iterator[p.Action], failed: set[str]) -> None:
        """Apply actions from a shared iterator in order, adding the keys of failures to `failed`."""
        for action in actions:
            if p.is_blocked(action, failed, self.tables):
                continue  # a prerequisite failed in this iteration
            try:
                await self._apply(action)
                if not self._inputs_changed and (description := p.describe_drift(action)):
                    self.drift.record(p.network_of(action), description)
            except NetworkError as error:
                failed.update(p.failure_keys(action))
                self._report_problem(p.action_key(action), error)

    def _update_ready(self, state: p.NetworkState) -> None:
        """Update the set of fully programmed sandboxes, and call `on_ready` if it changed."""
        ready = p.ready_sandboxes(state)
        if ready != self._ready_sandboxes:
            self._ready_sandboxes = ready
            self._on_ready()

    def _report_problem(self, key: str, error: NetworkError) -> None:
        """Log each new error once. The first is logged as info: the container may just have exited."""
        if self.problems.get(key) == str(error):
            return
        log = logger.warning if key in self.problems else logger.info
        self.problems[key] = str(error)
        log("network operation failed: operation=%s error=%s", key, error)

    async def _apply(self, action: p.Action) -> None:
        match action:
            case firewall.SetFirewall() | firewall.SetIpsec():
                leftover = (self.links.cached or {}).keys() - self.tables.keys()
                if action.table is None and leftover:
                    raise NetworkError(f"cannot be removed while network {min(leftover)} still has links")
                await self._security.apply(action)
            case p.EnsureLink(link):
                async with self.links.lock(link.network_id):
                    await self.links.ensure(link)
            case p.UpdateForwarding():
                await self.links.update_forwarding(action)
            case p.ProgramBalancer(path, table, before):
                await self._rules.program_balancer(path, table, before)
            case p.SetMesh(table, before):
                await self._rules.set_mesh(table, before)
            case p.ServeDns(network_id, addresses):
                await self._rules.serve_dns(network_id, addresses)
            case p.RemoveVeth(network_id, endpoint_id):
                await self.links.remove_veth(network_id, endpoint_id)
            case p.RemoveLink(network_id):
                async with self.links.lock(network_id):
                    if network_id not in self.tables:  # it may have been added again since planning
                        await self._rules.serve_dns(network_id, ())
                        await self.links.remove(network_id)

    # ------------------------------------------------------------ network driver operations

    async def ensure_network(self, network_id: str) -> NetworkTable:
        """Create the network's links if necessary and return its table. Raises NetworkError."""
        async with self.links.lock(network_id):  # the loop may be creating or removing it
            table = self.tables.get(network_id)
            if table is None:
                raise NetworkError(
                    f"network {network_id} is not known on this node: none of its tasks is assigned here"
                )
            observed = (self.links.cached or {}).get(network_id)
            link = local_tables.desired_link(
                table, self._node_id, self.local_address(), observed.plugs.values() if observed else ()
            )
            if observed is None or observed.link != link:
                for action in firewall.setup_actions(self.tables, link.local, self._security.state()):
                    await self._security.apply(action)
                await self.links.ensure(link)
                self.wake_up()
        return table

    def endpoint_joined(self, task_id: str, endpoint_id: str, path: str) -> None:
        """Track a new endpoint, and program its load balancer as soon as the namespace at `path` exists."""
        self._pending.add(endpoint_id, path, asyncio.get_running_loop().time())
        task = asyncio.get_running_loop().create_task(self._preprogram(task_id, path), name="preprogram")
        self._preprogram_tasks.add(task)
        task.add_done_callback(self._preprogram_tasks.discard)

    async def _preprogram(self, task_id: str, path: str) -> None:
        if not await self.ports.sandboxes.wait_for(path, timeout=JOIN_TIMEOUT):
            return
        self._sandbox_tables.update(self.effective_tables)
        if table := self._sandbox_tables.table(task_id):
            await self._rules.preprogram(path, table)

    def endpoint_left(self, endpoint_id: str) -> None:
        """Stop tracking an endpoint that has left."""
        self._pending.remove(endpoint_id)
        self.wake_up()

    # ------------------------------------------------------------ cleanup and persistence

    async def wipe(self) -> None:
        """Remove all of swarmpy's network state from the node."""
        self.clear_tables()
        await self.ports.dns.wipe()
        await clear_dataplane(self.ports)

    async def _save(self) -> None:
        standalone_upstreams = self._state.standalone_upstreams
        if not self._unsaved and standalone_upstreams == self._saved_upstreams:
            return
        self._unsaved = False
        self._saved_upstreams = standalone_upstreams
        saved = journal.SavedNetworks(
            tables=dict(self.tables),
            probe_key=self.probe_key if self._persist_probe_key else b"",
            upstreams=standalone_upstreams,
            broken_paths=self.paths.reported,
        )
        if not await self._backoff.save("network tables", self._disk, journal.save_networks, saved):
            self._unsaved = True
