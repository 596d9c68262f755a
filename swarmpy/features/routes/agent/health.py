"""Samples the proxy's counters, probes suspect tasks, and keeps the ejected ones out of its configuration.

This needs no leader. The node's description says when there is something to report, so the leader of a
healthy cluster does not have to poll the nodes.
"""

import asyncio
import logging
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from dataclasses import replace

import msgspec

from swarmpy.features.routes.plan.ejection import OutlierDetector
from swarmpy.features.routes.plan.failures import RouteLog
from swarmpy.features.routes.plan.overload import LoadLog
from swarmpy.features.routes.port.proxy import Proxy, ProxyError
from swarmpy.model.labels.routes import Route, best_host
from swarmpy.model.route_probes import NO_ANSWER, Answer
from swarmpy.model.routes import CANARY_SUFFIX, Backend, ProxyConfig, Server, changed_backends
from swarmpy.model.streams.access_log import Selector
from swarmpy.model.streams.route_health import (
    TURNED_AWAY,
    EjectedTask,
    ProbeReply,
    ProbeRequest,
    Query,
    Report,
    RouteReport,
)
from swarmpy.model.streams.traffic import Outcomes, PoolTraffic, TaskTraffic, Versions
from swarmpy.plan.agent.tasks.answers import route_probe
from swarmpy.streams.task_group import TaskGroup

logger = logging.getLogger(__name__)

INTERVAL, IDLE_INTERVAL = 2.0, 5.0
"""Seconds between samples. IDLE_INTERVAL applies after a sample that found no request and no task
to probe.
"""
MAX_DUTY = 0.02
"""The share of the time that sampling may take. If it takes more, as with thousands of connections, the
interval grows, up to IDLE_INTERVAL.
"""
PROBE_TIMEOUT = 4.0
LOAD_TIMEOUT = 2.0
"""Seconds after which the leader gets its answer without the routes' loads."""
MAX_ROUNDS = 16
"""Routes whose tasks are probed at a time."""


class HealthMonitor:
    """Calls `on_change` when the result of `restrict` or `has_findings` has changed."""

    def __init__(self, on_change: Callable[[], None]) -> None:
        self._on_change = on_change
        self._clock = asyncio.get_running_loop().time
        self.has_findings = False
        self._backends: tuple[Backend, ...] = ()
        self._logs: dict[str, RouteLog] = {}
        self._loads: dict[str, LoadLog] = {}
        """These two are by route address."""
        self._detectors: dict[str, OutlierDetector] = {}
        self._readings: Mapping[str, PoolTraffic] | None = None
        self._probing: set[str] = set()
        self._ejected: set[tuple[str, str]] = set()
        """`_detectors`, `_readings`, `_probing` and `_ejected` are keyed by pool, and `_ejected` also by task
        ID.
        """
        self._avoided: dict[str, float] = {}
        self._rounds = asyncio.Semaphore(MAX_ROUNDS)

    def restrict(self, config: ProxyConfig) -> ProxyConfig:
        """Return `config` without the ejected tasks. An ejected task gets requests again at once if its
        siblings have gone.
        """
        if config.backends is not self._backends:
            self._follow(config.backends)
        if not self._ejected:
            return config
        return replace(config, backends=tuple(map(self._without_ejected, config.backends)))

    def _without_ejected(self, backend: Backend) -> Backend:
        def kept(pool: str) -> tuple[Server, ...]:
            return tuple(one for one in backend.pools[pool] if (pool, one.task_id) not in self._ejected)

        canary = backend.canary and replace(backend.canary, servers=kept(backend.name + CANARY_SUFFIX))
        return replace(backend, servers=kept(backend.name), canary=canary)

    def _follow(self, backends: tuple[Backend, ...]) -> None:
        gone, added = changed_backends(self._backends, backends)
        self._backends = backends
        if _addresses(gone) != _addresses(added):
            self._logs = {key: self._logs.get(key) or RouteLog() for key in _addresses(backends)}
            self._loads = {key: self._loads.get(key) or LoadLog(self._clock()) for key in self._logs}
        changed = {}
        for backend in (one for one in added if one.route.needs_tasks and one.route.eject):
            for pool, servers in backend.pools.items():
                detector = changed[pool] = self._detectors.get(pool) or OutlierDetector(
                    backend.route, servers
                )
                detector.route = backend.route
                detector.servers = servers
        for pool in {pool for one in gone for pool in one.pools} - changed.keys():
            self._detectors.pop(pool, None)
        self._detectors |= changed
        if self._avoided:
            tasks = {server.task_id for one in self._detectors.values() for server in one.servers}
            self._avoided = {key: count for key, count in self._avoided.items() if key in tasks}
        if self.has_findings or any(one.ejected(self._clock()) for one in changed.values()):
            self._publish()

    def _verdicts(self) -> dict[tuple[str, str], EjectedTask]:
        now = self._clock()
        return {
            (pool, task_id): verdict
            for pool, detector in self._detectors.items()
            for task_id, verdict in detector.ejected(now).items()
        }

    def _publish(self) -> None:
        verdicts = self._verdicts()
        for key in sorted(verdicts.keys() - self._ejected):
            logger.warning("task ejected: backend=%s task=%s evidence=%s", *key, verdicts[key].evidence)
        for key in sorted(self._ejected - verdicts.keys()):
            logger.info("task no longer ejected: backend=%s task=%s", *key)
        has_findings = bool(verdicts) or any(log.is_notable for log in self._logs.values())
        if verdicts.keys() != self._ejected or has_findings != self.has_findings:
            self._ejected = set(verdicts)
            self.has_findings = has_findings
            self._on_change()

    async def run(self, current: Callable[[], Proxy | None]) -> None:
        """Sample for as long as `current` returns a proxy."""
        self._probing.clear()
        async with TaskGroup() as group:
            while proxy := current():
                started = self._clock()
                earlier = self._readings
                with suppress(ProxyError):  # the reconciler reports that
                    self._add(await proxy.pool_counters())
                for pool, detector in self._detectors.items():
                    if pool not in self._probing and (suspects := detector.start_round(self._clock())):
                        self._probing.add(pool)
                        group.create_task(self._probe_round(proxy, pool, detector, suspects))
                interval = IDLE_INTERVAL
                if self._probing or self._readings != earlier:
                    interval = min(interval, max(INTERVAL, (self._clock() - started) / MAX_DUTY))
                await asyncio.sleep(interval)
        self._follow(())

    def _add(self, readings: Mapping[str, PoolTraffic]) -> None:
        """Record a reading of the proxy's counters. The first reading is only a baseline, because the
        counters outlive the daemon.
        """
        now = self._clock()
        earlier = readings if self._readings is None else self._readings
        self._readings = readings
        for backend in (one for one in self._backends if one.route.needs_tasks):
            samples = []
            for pool, servers in backend.pools.items():
                sample = readings.get(pool, PoolTraffic()).since(earlier.get(pool, PoolTraffic()))
                samples.append(sample)
                outcomes = {key: one.total for key, one in sample.tasks.items()}
                # A service that is scaled to 0 has neither servers nor a hold timeout.
                if sample.is_vacant and (servers or backend.route.hold_timeout):
                    outcomes = {"": Outcomes(sample.received, unanswered=sample.received)}
                elif backend.route.max_requests:
                    outcomes[TURNED_AWAY] = Outcomes(sample.refused, errors=sample.refused)
                self._logs[backend.route.address].add(now, outcomes)
                if detector := self._detectors.get(pool):
                    for key, count in detector.avoided_failures(now, sample.tasks).items():
                        self._avoided[key] = self._avoided.get(key, 0) + count
                    detector.observe(now, sample.tasks)
            self._loads[backend.route.address].add(now, samples)
        self._publish()

    async def _probe_round(
        self, proxy: Proxy, pool: str, detector: OutlierDetector, suspects: Sequence[Server]
    ) -> None:
        async with self._rounds:
            answers = await _ask_all(proxy, detector.route, suspects)
            controls = await _ask_all(proxy, detector.route, detector.controls(answers))
        detector.finish_round(self._clock(), answers, controls)
        self._probing.discard(pool)
        self._publish()

    async def probe(self, proxy: Proxy, request: ProbeRequest) -> ProbeReply:
        """Probe a task for the judge of a release, even if it is ejected."""
        asked = {
            route.address: _ask(proxy, route, server, request.timeout)
            for backend in self._backends
            for server in backend.servers
            if server.task_id == request.task
            for route in backend.routes
            if route.address in request.routes
        }
        answers = await asyncio.gather(*asked.values())
        return ProbeReply({route: answer.status for route, answer in zip(asked, answers, strict=True)})

    def avoided_failures(self, task_id: str) -> TaskTraffic:
        """Return the requests that the task would have failed if it had not been ejected. The judges of
        updates and canaries would otherwise not see these failures.
        """
        count = int(self._avoided.get(task_id, 0))
        return TaskTraffic(Outcomes(count, unanswered=count, avoided=count))

    async def answer(self, query: Query, busy: frozenset[str], proxy: Proxy | None) -> Report:
        """Return this node's findings, and also suspect the tasks that other nodes suspect. `busy` is from
        `Proxy.busy_tasks`.
        """
        for detector in self._detectors.values():
            detector.suspect(query.suspects)
        now = self._clock()
        routes = {
            key: log.report(now) for key, log in self._logs.items() if log.is_notable or key in query.routes
        }
        if routes and proxy:
            with suppress(ProxyError, TimeoutError):
                async with asyncio.timeout(LOAD_TIMEOUT):
                    routes = await self._with_loads(proxy, routes)
        longest_last = sorted(self._verdicts().items(), key=lambda item: item[1].failing_for)
        ejected = {task_id: verdict for (_, task_id), verdict in longest_last}
        return Report(routes, ejected, tuple(sorted(busy & ejected.keys())))

    async def _with_loads(self, proxy: Proxy, routes: Mapping[str, RouteReport]) -> dict[str, RouteReport]:
        """Add each route's load to its report. This reads the access log, because nothing else shows which
        clients gave up, and after how long.
        """
        totals = await proxy.counters()
        entries = [entry async for entry in proxy.access_log(follow=False)]
        found = dict(routes)
        for backend in self._backends:
            route = backend.route
            if route.address in routes.keys() & self._loads.keys():
                selector = Selector(backend.service, "", route.path)
                hosts = {one.host for one in backend.routes}
                own = [one for one in entries if selector.matches(one) and best_host(one.host, hosts)]
                load = self._loads[route.address].report(own, totals.get(backend.service, Versions()).stable)
                found[route.address] = msgspec.structs.replace(routes[route.address], load=load)
        return found


def _addresses(backends: Sequence[Backend]) -> list[str]:
    return [one.route.address for one in backends if one.route.needs_tasks]


async def _ask_all(proxy: Proxy, route: Route, servers: Sequence[Server]) -> dict[Server, Answer]:
    answers = await asyncio.gather(*(_ask(proxy, route, server, PROBE_TIMEOUT) for server in servers))
    return dict(zip(servers, answers, strict=True))


async def _ask(proxy: Proxy, route: Route, server: Server, timeout: float) -> Answer:
    with suppress(TimeoutError):
        async with asyncio.timeout(timeout):
            return await proxy.ask_task(route_probe(route, server.address, server.port))
    return NO_ANSWER
