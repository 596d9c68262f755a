"""Supervises the node's VRRP instance for one address, and sets its priority from the node's health."""

import asyncio
import logging
from collections.abc import Callable
from contextlib import suppress
from math import inf

from swarmpy.agent.parts import AgentContext
from swarmpy.features.addresses.plan import election
from swarmpy.features.addresses.port.vrrp import Instance, Link, VrrpError
from swarmpy.model.network import floating as f
from swarmpy.plan.agent.network.probes import peer_addresses
from swarmpy.streams.task_group import TaskGroup

logger = logging.getLogger(__name__)

CHECK_INTERVAL = 0.5
LOCATE_INTERVAL = 5.0
"""Seconds between reads of the routing table, which tell whether the node is still on the network."""
RETRY_INTERVAL = 2.0
SURVEY_INTERVAL = 30.0
HANDOVER_TIMEOUT = 6.0
"""Seconds after which a leaving holder concludes that no other node will take the address."""
LEADER_TIMEOUT = 10.0
"""Seconds without a leader after which no other member is relied on, since nobody would report it as down."""
MIN_VACANCY, MAX_VACANCY = 10.0, 300.0
"""Seconds without any holder after which the instance is restarted. They double while that does not help."""
OFF_NETWORK = "no interface that is up is on the address's network"


class Streak:
    """Measures for how long a condition has held without a break."""

    def __init__(self) -> None:
        self._since = inf

    def lasts(self, holds: bool, seconds: float) -> bool:
        """Record whether the condition holds now, and return whether it has done so for `seconds`."""
        now = asyncio.get_running_loop().time()
        self._since = min(self._since, now) if holds else inf
        return now - self._since >= seconds


class Member:
    """The node's part in one address. Its owner reads `report`, and sets the other public fields."""

    def __init__(
        self, agent: AgentContext, address: str, instance: Instance, on_report: Callable[[], None]
    ) -> None:
        self.assignment: f.Assignment | None = None
        """None once the node is to leave."""
        self.hands_over = False
        """Whether the address outlives this node's part in it."""
        self.draining = False
        self.report: f.MemberReport | None = None
        self._agent = agent
        self._address = address
        self._instance = instance
        self._on_report = on_report
        self._now = asyncio.get_running_loop().time
        self._link: Link | None = None
        self._source = ""
        """Kept while the link is down, so that the others go on accepting this node as a peer."""
        self._locate_at = -inf
        self._serves: bool | None = None
        self._has_heard_holder = False
        self._fault = ""
        self._health_status: int | None = None
        self._vacant = Streak()
        self._vacancy_limit = MIN_VACANCY
        self._is_stuck = False
        self._isolated = Streak()
        self._failing = Streak()
        self._with_leader = Streak()
        self._without_leader = Streak()
        self._with_majority = Streak()

    async def run(self) -> None:
        """Take part until the assignment is withdrawn. If this is cancelled, the instance keeps running."""
        async with TaskGroup() as group:
            watchers = [group.create_task(self._watch_health()), group.create_task(self._watch_network())]
            while self.assignment is not None:
                try:
                    await self._reconcile(self.assignment)
                except VrrpError as error:
                    self._publish(f.STOPPED, error=str(error))
                    await asyncio.sleep(RETRY_INTERVAL)
                await asyncio.sleep(CHECK_INTERVAL)
            for watcher in watchers:
                watcher.cancel()
        await self._leave()

    async def _reconcile(self, assignment: f.Assignment) -> None:
        if self._link is None or self._now() >= self._locate_at:
            self._link = await self._instance.locate()
            self._locate_at = self._now() + LOCATE_INTERVAL
            if self._link is not None and not self._instance.is_bound_to(self._link):
                await self._stop_for_restart("its interface was replaced")
        if self._is_stuck:
            self._vacancy_limit = min(2 * self._vacancy_limit, MAX_VACANCY)
            await self._stop_for_restart("no node takes the address")
        if self._link is None:
            await self._instance.remove()
            raise VrrpError(OFF_NETWORK)
        self._source = self._link.source
        if self._gives_way(assignment):
            await self._instance.remove()
            self._publish(
                f.STOPPED, election.health(serves=self._serves, draining=self.draining, cut_off=False)
            )
            return
        if not self._instance.is_running():
            await self._instance.remove()  # a killed instance leaves the address behind
            if assignment.suspended:
                self._publish(f.STOPPED)
                return
            await self._check_start()
        if self.assignment is None:
            return
        is_isolated, contacts = self._judge_contacts()
        if not self.assignment.suspended:
            insists = not is_isolated and not self._agent.network.is_unavailable
            await self._instance.apply(self.assignment, self._link, insists=insists)
        # The health path has the last word, because it can tell stopped daemons from a partition.
        await self._renew(contacts, cut_off=is_isolated and self._health_status != 200)
        await self._relay(self._link, assignment.drained_holder)

    async def _stop_for_restart(self, reason: str) -> None:
        logger.warning("restarting keepalived: address=%s reason=%s", self._address, reason)
        await self._instance.remove()
        self._is_stuck = False

    def _gives_way(self, assignment: f.Assignment) -> bool:
        """Return whether to stay out for a member that is out of reach, but that a leader knows to be up."""
        if self._has_lost_leader() or assignment.suspended:
            return False
        peers = self._agent.peers
        return any(rival in peers.broken and rival not in peers.responsive for rival in assignment.rivals)

    def _has_lost_leader(self) -> bool:
        return self._without_leader.lasts(not self._agent.session.is_responsive, LEADER_TIMEOUT)

    async def _relay(self, link: Link, drained_holder: str) -> None:
        """Keep the drained holder's connections open. A node that cannot do so can still hold the address."""
        if self._has_lost_leader():
            drained_holder = ""
        try:
            await self._instance.relay(link, drained_holder)
        except VrrpError as error:
            logger.warning("floating address problem: address=%s error=%s", self._address, error)

    async def _check_start(self) -> None:
        """Raise VrrpError if starting would make a second holder. The others learn of this node meanwhile."""
        if self.report is None or not self.report.error or self.report.source != self._source:
            self._publish(f.STARTING)
        self._has_heard_holder = False
        self._fault = ""
        self._vacant = Streak()
        survey = await self._instance.survey()
        if self.assignment and (reason := election.why_not_start(self.assignment, survey)):
            raise VrrpError(reason)

    async def _renew(self, contacts: int, *, cut_off: bool) -> None:
        holds = await self._instance.holds()
        health = election.health(serves=self._serves, draining=self.draining, cut_off=cut_off)
        self._instance.renew(election.priority(health, holds=holds, contacts=contacts))
        if holds:
            self._publish(f.HOLDER, health, self._fault)
        else:
            self._publish(f.STANDBY if self._has_heard_holder else f.STARTING, health, self._fault)

    def _judge_contacts(self) -> tuple[bool, int]:
        """Return whether the node has lost the leader and most nodes, and a score for its steady contacts."""
        agent = self._agent
        has_leader = agent.session.is_responsive
        in_minority = 2 * (1 + len(agent.peers.responsive)) < len(peer_addresses(agent.network.tables))
        is_isolated = self._isolated.lasts(in_minority and not has_leader, election.FAILURE_SECONDS)
        with_leader = self._with_leader.lasts(has_leader, election.STEADY_SECONDS)
        with_majority = self._with_majority.lasts(not in_minority, election.STEADY_SECONDS)
        return is_isolated, 2 * int(with_majority) + int(with_leader)

    def _publish(self, state: str, health: str = "", error: str = "") -> None:
        report = f.MemberReport(source=self._source, state=state, health=health, error=error)
        if report == self.report:
            return
        self.report = report
        self._on_report()
        if error:
            logger.warning("floating address problem: address=%s error=%s", self._address, error)
        else:
            logger.info(
                "floating address changed: address=%s state=%s health=%s", self._address, state, health
            )

    async def _watch_health(self) -> None:
        """Follow the health path or, without a route, the mesh. A draining proxy serves despite its 503."""
        while True:
            tables = self._agent.network.tables.values()
            routing = next((table.routing for table in tables if table.routing), None)
            status = await self._instance.health_status(routing.http_port) if routing else None
            self._health_status = status
            if self._agent.network.is_unavailable:
                passes = False
            elif status is None:
                passes = not self._agent.network.is_mesh_failing
            else:
                passes = status == 200 or (status == 503 and self.draining)
            if self._failing.lasts(not passes, election.FAILURE_SECONDS):
                self._serves = False
            elif passes:
                self._serves = True
            await asyncio.sleep(CHECK_INTERVAL)

    async def _watch_network(self) -> None:
        """Look for what VRRP cannot see. A fault counts when two surveys agree, since one may span a move."""
        suspected = ""
        due = -inf
        while True:
            await asyncio.sleep(CHECK_INTERVAL)
            is_settled = self._has_heard_holder and not suspected
            if (is_settled and self._now() < due) or not self._instance.is_running():
                continue
            with suppress(VrrpError):  # the link is gone, which `_reconcile` reports
                survey = await self._instance.survey()
                self._note_vacancy(survey)
                found = election.network_fault(survey)
                if found in ("", suspected):
                    self._fault = found
                    self._has_heard_holder = survey.is_local or bool(survey.advertised_by)
                suspected = found
                due = self._now() + SURVEY_INTERVAL

    def _note_vacancy(self, survey: f.Survey) -> None:
        """A working instance takes a vacant address within four seconds, however low its priority."""
        is_vacant = not (survey.is_local or survey.advertised_by or survey.answered_by)
        self._is_stuck = self._vacant.lasts(is_vacant, self._vacancy_limit)
        if not is_vacant:
            self._vacancy_limit = MIN_VACANCY

    async def _leave(self) -> None:
        """Let another node take the address before stopping, so that it is never without a holder."""
        if self.hands_over and self._instance.is_running():
            self._instance.renew(election.LEAVING_PRIORITY)
            deadline = self._now() + HANDOVER_TIMEOUT
            while self._now() < deadline:
                if not await self._instance.holds():
                    break
                await asyncio.sleep(CHECK_INTERVAL)
        await self._instance.remove()
        logger.info("floating address released: address=%s", self._address)
