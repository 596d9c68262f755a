"""Keeps the node's HTTP proxy in line with the ingress network's table. Idle while there is no route.

It runs beside the network reconciler, so that a slow proxy delays no kernel update. The reconciler's
acknowledgements pass through it, because a task may be stopped only when the proxy has let go of it too.
"""

import asyncio
import dataclasses
import logging
from collections import deque
from collections.abc import Awaitable, Callable, Mapping, Set
from contextlib import suppress
from functools import cached_property

from msgspec.structs import replace

from swarmpy.agent.network.task_proxy import TaskProxy
from swarmpy.agent.parts import AgentContext, AgentPart
from swarmpy.agent.poll_interval import drift_throttle
from swarmpy.features.routes.agent import access_log
from swarmpy.features.routes.agent.certificates import CertificateCache
from swarmpy.features.routes.agent.task_traffic import TaskHistory
from swarmpy.features.routes.plan import holds
from swarmpy.features.routes.port.proxy import Proxy, ProxyError, ProxyHost
from swarmpy.model import messages as m
from swarmpy.model.calls import Empty
from swarmpy.model.errors import Unavailable
from swarmpy.model.network.tables import NetworkTable
from swarmpy.model.objects import NodeDescription
from swarmpy.model.streams import route_health, traffic
from swarmpy.model.streams.access_log import READ as ACCESS_LOG
from swarmpy.streams.calls import Handler, answer, handle
from swarmpy.streams.timers import coalesced
lazy from swarmpy.features.routes.agent.health import HealthMonitor
lazy from swarmpy.features.routes.agent.partition import PartitionDetector
lazy from swarmpy.features.routes.plan.proxy import BackendCache, proxy_config
lazy from swarmpy.model.routes import Certificates, ProxyConfig

logger = logging.getLogger(__name__)

CHECK_INTERVAL = 0.5
"""Seconds between checks that the proxy is running, and of the requests to draining tasks."""
QUERY_INTERVAL = 2.5
"""Seconds between checks that it also answers, while nothing changes."""
MAX_RETRY_INTERVAL = 10.0
"""Seconds between attempts after repeated failures."""
COUNT_TIMEOUT = 2.0
"""Seconds for reading the proxy's counters."""
KEPT_TOKENS = 1000
"""The latest HTTP-01 tokens that the proxy answers. Only a few are being validated at any time."""


class RouteProxy(AgentPart):
    """Drives the proxy of `host`, and acknowledges the tables that it has applied."""

    def __init__(self, agent: AgentContext, host: ProxyHost) -> None:
        self._agent = agent
        self._host = host
        self._network = agent.network
        self._on_applied = agent.session.report_applied
        self.proxy: Proxy | None = None
        """None while the node has no routes."""
        self.problems: tuple[str, ...] = ()
        self._error = ""
        """Why the last pass failed."""
        self._waiters: list[asyncio.Event] = []
        """Set after the next pass."""
        self._cache = CertificateCache()
        self._certificates: Certificates | None = None
        self._tokens = deque[str](maxlen=KEPT_TOKENS)
        self._planned: tuple[NetworkTable, frozenset[str], ProxyConfig] | None = None
        self._backends: BackendCache = {}
        self._settled: tuple[float, ProxyConfig] | None = None
        self._counted: Mapping[str, traffic.Versions] = {}
        self._history = TaskHistory()
        self._configured = asyncio.Event()
        self._has_findings = False
        self._busy = frozenset[str]()
        self._gaps: tuple[holds.Gap, ...] = ()
        self._seq = self._session_number = 0
        self._wake = asyncio.Event()
        self._interval = CHECK_INTERVAL
        self._throttle = drift_throttle(5.0)

    def task_proxy(self) -> TaskProxy:
        """Return this part, which implements `TaskProxy`."""
        return self

    def loops(self) -> Mapping[str, Callable[[], Awaitable[None]]]:
        """Return the loops that reconcile the proxy and watch its requests."""
        return {"routes": self.run, "route health": self.monitor}

    def describe(self, description: NodeDescription) -> NodeDescription:
        """Tell the leader whether to ask about failed requests and ejected tasks."""
        return replace(description, has_route_findings=self._has_findings)

    def on_message(self, message: m.LeaderMessage) -> None:
        """Follow the tables and certificates. A new session has its own sequence numbers."""
        match message:
            case m.Welcome():
                self._seq = 0
                self._session_number += 1
            case m.NetworkUpdates():
                self._gaps = holds.follow_gaps(asyncio.get_running_loop().time(), self._gaps, message.gaps)
                self.changed()
            case m.RouteCertificates():
                complete = self._cache.update(message)
                if complete is not None:
                    self.set_certificates(complete)

    def set_certificates(self, certificates: Certificates) -> None:
        """Replace all certificates. Until the first call, the proxy keeps those that it has."""
        self._certificates = certificates
        self._planned = None
        self.changed()

    def changed(self) -> None:
        """Request a pass, after a change to the tables."""
        if self.proxy is not None or self._table() is not None:
            self._wake.set()

    def tables_applied(self, seq: int) -> None:
        """Acknowledge `seq`, which is in effect in the kernel, as soon as the proxy has it too."""
        if self.proxy is None and self._table() is None:
            self._on_applied(seq, ())
        elif seq != self._seq:
            self._seq = seq
            self._wake.set()

    def _table(self) -> NetworkTable | None:
        tables = self._network.effective_tables.values()
        return next((table for table in tables if table.routing), None)

    async def run(self) -> None:
        """Reconcile until cancelled. The proxy is left running."""
        if self.proxy is None and self._host.in_use():
            self.proxy = self._host.open()
        clock = asyncio.get_running_loop().time
        is_check = False
        while True:
            self._wake.clear()
            if self.proxy is None and self._table() is not None:
                self.proxy = self._host.open()
            if self.proxy is not None:
                await self._partition.check(self.proxy, self._table())
            started = clock()
            waiters = self._waiters
            self._waiters = []
            if self.proxy is not None and (waiters or not self._is_settled(self.proxy, started)):
                await self._reconcile(self.proxy)
            elif self.proxy is not None and self._seq:  # the kernel has caught up with the proxy
                self._on_applied(self._seq, ())
            for waiter in waiters:
                waiter.set()
            # Only a periodic check with a responsive leader counts for the throttle. A pass with changes
            # takes longer, and is followed by draining. Without a leader, a partition may cause changes in
            # any pass.
            if is_check and self._agent.session.is_responsive:
                self._throttle.record_run(started, clock())
            if self.proxy is not None and self._history.is_due(clock()):
                self._history.checkpoint(clock(), await self._count_tasks(self.proxy))
            delay = max(self._interval, self._throttle.delay(clock()))
            is_check = True
            with suppress(TimeoutError):
                async with asyncio.timeout(coalesced(delay) if self.proxy else None):
                    await self._wake.wait()
                    is_check = False

    def _is_settled(self, proxy: Proxy, now: float) -> bool:
        """Return whether the proxy needs no pass now: a recent pass has applied the present configuration,
        and left no draining task or held route to watch.
        """
        table = self._table()
        if table is None or self._gaps or self._settled is None or now - self._settled[0] >= QUERY_INTERVAL:
            return False
        return self._config(table) is self._settled[1] and proxy.is_running()

    async def _reconcile(self, proxy: Proxy) -> None:
        self._settled = None
        seq = self._seq
        session = self._session_number
        table = self._table()
        if (
            table is not None
            and table.id not in (self._network.links.cached or ())
            and not proxy.is_running()
        ):
            return  # the reconciler has yet to create the namespace
        busy = transferring = frozenset[str]()
        try:
            if table is not None:
                now = asyncio.get_running_loop().time()
                gaps = self._gaps
                config = holds.with_holds(now, self._config(table), gaps)
                unusable = await proxy.apply(self._network.ports.overlay.namespace(table.id), config)
                self._report(
                    *(f"cannot use the certificate of {host}: {why}" for host, why in unusable.items())
                )
                busy = self._busy = await proxy.busy_tasks()
                if busy:
                    transferring = busy & await proxy.transferring_tasks()
                if gaps:
                    busy |= holds.awaited_tasks(now, config, gaps, await proxy.busy_pools())
                elif not busy:
                    self._settled = now, config
                self._configured.set()
            elif self._network.complete:
                await self._partition.check(proxy, None)
                await proxy.stop()
                self.proxy = None
                self._planned = None
                self.problems = ()
            self._interval = CHECK_INTERVAL
            self._error = ""
        except ProxyError as error:
            self._error = str(error)
            self._interval = min(2 * self._interval, MAX_RETRY_INTERVAL)
            self._report(str(error))
            # A proxy that is running may still use the tasks, so nothing is acknowledged. If it is not
            # running, no task needs to wait for it.
            if proxy.is_running():
                return
        if seq and session == self._session_number:
            self._on_applied(seq, tuple(sorted(busy)), transferring=tuple(sorted(transferring)))

    def _config(self, table: NetworkTable) -> ProxyConfig:
        lost = self._network.lost_peers
        if self._planned is None or self._planned[0] is not table or self._planned[1] != lost:
            config = proxy_config(table, self._certificates, self._agent.node_id, lost, self._backends)
            if table.routing and table.routing.announces_tokens:
                config = dataclasses.replace(config, acme_tokens=frozenset(self._tokens))
            self._planned = table, lost, config
        return self._health.restrict(self._partition.restrict(self._planned[2]))

    async def monitor(self) -> None:
        """Watch the requests whenever there is a proxy, until cancelled."""
        while True:
            await self._configured.wait()
            await self._health.run(lambda: self.proxy)
            self._configured.clear()

    @cached_property
    def _health(self) -> HealthMonitor:
        return HealthMonitor(self._health_changed)

    def _health_changed(self) -> None:
        self._wake.set()
        if self._has_findings != self._health.has_findings:
            self._has_findings = self._health.has_findings
            self._agent.description_changed()

    @cached_property
    def _partition(self) -> PartitionDetector:
        return PartitionDetector(self._agent)

    def _report(self, *problems: str) -> None:
        for problem in sorted(set(problems) - set(self.problems)):
            logger.warning("route proxy problem: error=%s", problem)
        self.problems = problems

    async def _count(self) -> dict[str, traffic.Versions]:
        try:
            async with asyncio.timeout(COUNT_TIMEOUT):
                self._counted = await self.proxy.counters() if self.proxy else {}
        except TimeoutError:
            raise Unavailable(f"its proxy did not answer within {COUNT_TIMEOUT:g} s") from None
        except ProxyError as error:
            raise Unavailable(str(error)) from None
        return dict(self._counted)

    async def _count_tasks(
        self, proxy: Proxy, task_ids: Set[str] | None = None
    ) -> Mapping[str, traffic.TaskTraffic] | None:
        with suppress(TimeoutError, ProxyError):
            async with asyncio.timeout(COUNT_TIMEOUT):
                return await proxy.task_counters(task_ids)
        return None

    async def totals(self) -> Mapping[str, traffic.Versions]:
        """Return the requests by service name, or the last reading if the proxy does not answer."""
        with suppress(Unavailable):
            await self._count()
        return self._counted

    def handlers(self) -> list[Handler]:
        """Return the handlers of the calls that it serves."""
        return [
            answer(traffic.READ, self._serve_totals),
            answer(traffic.PROXY_STATUS, self._serve_status),
            answer(traffic.ANNOUNCE_TOKEN, self._serve_token),
            answer(route_health.READ, self._serve_health),
            answer(route_health.PROBE, self._serve_probe),
            handle(ACCESS_LOG, lambda channel, request: access_log.serve(self.proxy, channel, request)),
        ]

    async def _serve_health(self, query: route_health.Query) -> route_health.Report:
        return await self._health.answer(query, self._busy, self.proxy)

    async def _serve_probe(self, request: route_health.ProbeRequest) -> route_health.ProbeReply:
        if self.proxy is None or not self.proxy.is_running():
            raise Unavailable("its proxy is not running")
        return await self._health.probe(self.proxy, request)

    async def _serve_token(self, request: traffic.AcmeToken) -> traffic.ProxyStatus:
        self._tokens.append(request.token)
        self._planned = None
        return await self._serve_status(Empty())

    async def _serve_status(self, _request: Empty) -> traffic.ProxyStatus:
        if self.proxy is not None:
            passed = asyncio.Event()
            self._waiters.append(passed)
            self._wake.set()
            await passed.wait()
        is_running = self.proxy is not None and self.proxy.is_running()
        return traffic.ProxyStatus(self._error or ("" if is_running else "its proxy is not running"))

    async def _serve_totals(self, query: traffic.Query) -> traffic.Totals:
        wanted = query.tasks
        services = await self._count() if query.services else {}
        counted = await self._count_tasks(self.proxy, set(wanted)) if wanted and self.proxy else {}
        if counted is None:
            raise Unavailable("its proxy did not report on its tasks")
        tasks = {
            key: self._history.complete(key, counted[key]) + self._health.avoided_failures(key)
            for key in wanted
            if key in counted
        }
        return traffic.Totals(services, tasks)

    async def leave_networks(self) -> None:
        """Stop the proxy and delete its certificates. The tables must have been cleared."""
        self._certificates = None
        if self.proxy is not None:
            await self._reconcile(self.proxy)
        await stop_leftover(self._host)


async def stop_leftover(host: ProxyHost) -> None:
    """Stop a proxy that would keep the ingress namespace alive, logging a failure."""
    try:
        if host.in_use():
            await host.open().stop()
    except ProxyError as error:
        logger.warning("network cleanup failed: error=%s", error)
