"""Collects one overview. Every wait has a short timeout, after which that part is reported as unknown."""

import asyncio
from collections.abc import Generator

from aiohttp import web

from swarmpy.api.context import ApiContext, restricted_user
from swarmpy.api.doctor import in_slices
from swarmpy.api.errors import HttpError
from swarmpy.api.render import Json, timestamp
from swarmpy.features.history.api.record_query import RecordQuery
from swarmpy.features.history.plan import figures, settings
from swarmpy.features.history.port.records import RecordStore
from swarmpy.features.status.api import probes, render
from swarmpy.features.status.plan import findings, local
from swarmpy.model.errors import Unavailable
from swarmpy.model.ids import node_id_of
from swarmpy.model.objects import Service
from swarmpy.plan.problem_types import HOUR, Facts, Problem
from swarmpy.plan.problems.registry import find_problems, worst_first
from swarmpy.plan.problems.risks import RISKS
from swarmpy.plan.problems.services import StatusCache
from swarmpy.plan.releases.history import stack_of
from swarmpy.ports import ManagersView, RaftStatus, RpcTransport
from swarmpy.state.cluster_state import ClusterState

READ_TIMEOUT = 3.0
LEADERLESS_TIMEOUT = 0.3
"""Seconds for reading the state: in general, and when this manager knows of no leader."""
HISTORY_TIMEOUT = 1.0
MAX_TASKS_FOR_RISKS = 2000
"""The most tasks for which risks are computed, since that visits every task.

In a larger cluster, only `doctor --cluster` reports risks.
"""


class Survey:
    """The work of one request."""

    def __init__(
        self, context: ApiContext, request: web.Request, records: RecordStore, transport: RpcTransport | None
    ) -> None:
        self._context = context
        self._request = request
        self._records = records
        self._transport = transport
        self._stack = request.query.get("stack", "")
        self._service: Service | None = None
        """The service that ?stack= names, if no stack has that name.

        `_stack` is then that service's stack.
        """
        self._is_admin = restricted_user() is None
        self._view = context.local.view()
        self._metrics = context.local.metrics()
        self._wall = context.clock.now()

    @property
    def _raft(self) -> RaftStatus | None:
        return self._metrics.manager.raft if self._metrics and self._metrics.manager else None

    async def report(self) -> Json:
        """Return the overview. Raises HttpError for a stack that the user cannot see."""
        if self._context.local.control is None:
            return render.report([self._why_no_manager()])
        control = self._context.control()
        is_leaderless = self._raft is not None and self._raft.leader is None
        try:
            async with asyncio.timeout(LEADERLESS_TIMEOUT if is_leaderless else READ_TIMEOUT):
                state, managers = await control.read_state_and_managers()
        except TimeoutError:
            return await self._without_leader(await control.wait_changed(-1), self._view.error)
        except Unavailable as error:
            return await self._without_leader(await control.wait_changed(-1), error.message)
        if self._stack and self._stack not in render.stack_names(state):
            self._service = state.service_named(self._stack)
            if self._service is None:
                raise HttpError(
                    404, f"stack or service {self._stack[:100]} not found: see 'swarmpy service ls'"
                )
            self._stack = stack_of(self._service)
        return await self._current(state, managers)

    def _why_no_manager(self) -> findings.Finding:
        view = self._view
        if view.state == "inactive":
            return local.no_cluster()
        if view.state == "locked":
            return local.locked()
        if view.error:
            return local.failure(view.error)
        if view.state == "pending" or view.is_manager:
            return local.starting()
        is_connected = self._metrics is not None and self._metrics.connected
        return local.worker([address for _, address in view.managers], connected=is_connected)

    async def _current(self, state: ClusterState, managers: ManagersView) -> Json:
        cache = StatusCache()
        now = max(self._wall, state.at)
        facts = Facts(now, self._wall, state, managers.leader, managers.reachable, cache.statuses)
        problems, risks = await in_slices(self._examine(facts, cache))
        reported = {problem.subject for problem in problems if problem.kind == "node"}
        nodes = [node for node in state.nodes if node.id not in reported]
        has_routes = any(service.view.routes for service in state.services)
        control = self._context.control()
        silent, (failing, unreported), requests = await asyncio.gather(
            probes.silent_nodes(control, nodes),
            probes.proxies(control, nodes if has_routes else ()),
            self._count_requests(state),
        )
        if not self._is_admin:  # a proxy's error may quote any stack's routes
            failing = dict.fromkeys(failing, "")
        problems += findings.probe_problems(state, unreported | silent, failing)
        if self._service is not None and not self._stack:
            problems = [one for one in problems if findings.concerns_service(one, self._service)]
        found = findings.select(state, problems, self._stack)
        if self._view.error:
            found.insert(0, local.failure(self._view.error))
        cluster = self._stored(state, requests) | {
            "current": True,
            "nodes": render.nodes(facts, silent),
            "quorum": render.current_quorum(facts),
            "services": render.services(facts, self._stack),
            "risks": risks,
            "service": self._service.name if self._service else None,
        }
        return render.report(found, cluster)

    def _examine(
        self, facts: Facts, cache: StatusCache
    ) -> Generator[None, None, tuple[list[Problem], list[Json] | None]]:
        """Return the problems and the risks that follow from the state."""
        state = facts.state
        rules = self._context.rules()
        yield from cache.refresh(facts.now, state)
        known = find_problems(facts, rules)
        problems = [
            *known,
            *findings.unserved_sites(facts, known),
            *findings.incomplete_upgrade(facts.now, state),
        ]
        if not self._is_admin or len(state.tasks) > MAX_TASKS_FOR_RISKS:
            return problems, None
        risks: list[Problem] = []
        for source in (*RISKS, *rules.risks):
            yield
            risks += (risk for risk in source(facts) if findings.concerns(state, risk, self._stack))
        return problems, [
            {"kind": one.kind, "name": one.name, "label": one.label, "fix": one.fix}
            for one in worst_first(risks)
        ]

    async def _without_leader(self, state: ClusterState, error: str) -> Json:
        """Report which managers answer, and what this one last knew."""
        members = self._raft.members if self._raft else ()
        addresses = {node_id_of(member.id): member.address for member in members if member.voter}
        others = {key: address for key, address in addresses.items() if key != self._view.node_id}
        absent = await probes.absent_managers(self._transport, others) if self._transport else {}
        by_name = {
            state.nodes[key].hostname if key in state.nodes else others[key]: reason
            for key, reason in absent.items()
        }
        cluster = self._stored(state, None) | {
            "current": False,
            "nodes": None,
            "quorum": render.quorum(len(addresses), len(addresses) - len(absent), None),
            "services": None,
            "risks": None,
        }
        return render.report([local.no_leader(error, len(addresses), by_name)], cluster)

    def _stored(self, state: ClusterState, requests: dict[str, Json] | None) -> Json:
        """Render the parts that are of use even if the state is out of date."""
        return {
            "time": timestamp(self._wall),
            "admin": self._is_admin,
            "stacks": render.stacks(self._wall, state, self._stack),
            "sites": render.sites(self._wall, state, self._stack, requests),
            "snapshot": render.snapshot(state) if self._is_admin and state.cluster else None,
        }

    async def _count_requests(self, state: ClusterState) -> dict[str, Json] | None:
        """Return the last hour's counts by service name, or None if the history cannot tell."""
        if not settings.enabled(state):
            return None
        query = RecordQuery(self._request, self._wall, state, self._records)

        def count() -> dict[str, Json]:
            totals: dict[str, Json] = {}
            for _, series in query.series(figures.spans(query.now, query.now - HOUR, query.now, 0)):
                if series.subject.scope == "service":
                    total = totals.setdefault(series.subject.name, {"requests": 0, "failed": 0})
                    total["requests"] += sum(series.requests)
                    total["failed"] += sum(series.errors)
            return totals

        try:
            async with asyncio.timeout(HISTORY_TIMEOUT):
                totals = await query.run(count)
        except TimeoutError, HttpError:
            return None
        return None if query.header()["notices"] else totals
