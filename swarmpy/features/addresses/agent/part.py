"""Runs a `Member` for each floating address of the node. A node without one imports nothing more."""

import asyncio
import logging
from collections.abc import Awaitable, Callable, Mapping
from contextlib import suppress

from msgspec.structs import replace

from swarmpy.agent.backoff import Backoff
from swarmpy.agent.parts import AgentContext, AgentPart
from swarmpy.agent.supervision import supervise
from swarmpy.features.addresses.agent import journal
from swarmpy.features.addresses.port.vrrp import VrrpError, VrrpHost
from swarmpy.model import messages as m
from swarmpy.model.errors import Unavailable
from swarmpy.model.network import floating as f
from swarmpy.model.objects import NodeDescription
from swarmpy.streams.calls import Handler, answer
lazy from swarmpy.features.addresses.agent.member import Member

logger = logging.getLogger(__name__)

SAVE_INTERVAL = 5.0
"""Seconds between attempts to save the assignments."""
RELEASE_TIMEOUT = 15.0
"""Seconds for which a shutdown or a leave waits for the addresses to be handed over."""


class FloatingPart(AgentPart):
    """Follows the leader's assignments, saves them, and sends the members' reports."""

    def __init__(self, agent: AgentContext, host: VrrpHost) -> None:
        self._agent = agent
        self._host = host
        self._assigned: f.FloatingAssignments | None = None
        """None until the file or the leader has told. Running instances are left as they are until then."""
        self._saved: f.FloatingAssignments | None = None
        self._members: dict[str, Member] = {}
        self._tasks: dict[str, asyncio.Task[None]] = {}
        self._floating = set[str]()
        """The addresses that the host may seem to have, although they are not its own."""
        self._is_leaving = False
        self._wake = asyncio.Event()
        self._backoff = Backoff(logger)

    async def restore(self) -> None:
        """Read the saved assignments, and find the instances that an earlier daemon has left running."""
        disk = self._agent.disk
        if disk.exists(journal.FILE):
            self._saved = await disk.run_blocking(lambda: journal.load(disk))
            self._assigned = self._saved
        self._floating.update(self._host.in_use())
        if self._floating or (self._assigned and self._assigned.addresses):
            self._wake.set()

    def loops(self) -> Mapping[str, Callable[[], Awaitable[None]]]:
        """Return the loop that starts members and reports on them."""
        return {"floating-addresses": self._run}

    def on_message(self, message: m.LeaderMessage) -> None:
        """Take the leader's assignments."""
        if isinstance(message, f.FloatingAssignments):
            self._assigned = message
            self._wake.set()

    async def _run(self) -> None:
        while True:
            with suppress(TimeoutError):
                async with asyncio.timeout(None if self._assigned == self._saved else SAVE_INTERVAL):
                    await self._wake.wait()
            self._wake.clear()
            self._assign()
            reports = {address: member.report for address, member in self._members.items() if member.report}
            self._agent.session.report_latest(f.FloatingReport, f.FloatingReport(addresses=reports))
            await self._save()

    def _assign(self) -> None:
        for address in [address for address, task in self._tasks.items() if task.done()]:
            del self._tasks[address], self._members[address]
        assigned = f.FloatingAssignments() if self._is_leaving else self._assigned
        if assigned is None:
            return
        wanted = {assignment.address: assignment for assignment in assigned.addresses}
        for address in sorted({*wanted, *self._host.in_use()} - self._members.keys()):
            member = Member(self._agent, address, self._host.open(address), self._wake.set)
            self._floating.add(address)
            self._members[address] = member
            self._tasks[address] = asyncio.create_task(supervise(member.run), name="floating-address")
            self._tasks[address].add_done_callback(lambda _: self._wake.set())
        for address, member in self._members.items():
            member.assignment = wanted.get(address)
            member.draining = assigned.draining
            member.hands_over = self._is_leaving or address in assigned.ineligible

    async def _save(self) -> None:
        assigned = self._assigned
        if assigned is None or assigned == self._saved:
            return
        is_saved = await self._backoff.save("floating addresses", self._agent.disk, journal.save, assigned)
        self._saved = assigned if is_saved else None

    def describe(self, description: NodeDescription) -> NodeDescription:
        """Leave floating addresses out of the host's own, so that nothing uses one to reach this node."""
        if description.host is None or not self._floating:
            return description
        own = tuple(item for item in description.host.addresses if item.address not in self._floating)
        return replace(description, host=replace(description.host, addresses=own))

    def handlers(self) -> list[Handler]:
        """Return the handler of surveys."""
        return [answer(f.SURVEY, self._survey)]

    async def _survey(self, request: f.SurveyRequest) -> f.Survey:
        task = self._tasks.get(request.address)
        if task is not None and self._members[request.address].assignment is None:
            await asyncio.wait([task])  # it was removed a moment ago
        try:
            return await self._host.open(request.address).survey()
        except VrrpError as error:
            raise Unavailable(str(error)) from None

    async def hand_over(self) -> None:
        """Have other nodes take the addresses while this one still serves, and stop taking part."""
        self._is_leaving = True
        if self._floating:
            self._assign()
        if self._tasks:
            await asyncio.wait(self._tasks.values(), timeout=RELEASE_TIMEOUT)

    async def stop(self) -> None:
        """Stop supervising, and leave the instances running."""
        for task in self._tasks.values():
            task.cancel()
        for task in list(self._tasks.values()):
            await asyncio.wait([task])

    async def wipe(self) -> None:
        """Remove any instance that `hand_over` has left."""
        await remove_instances(self._host)


async def remove_instances(host: VrrpHost) -> None:
    """Stop all of a node's instances at once, logging failures."""
    for address in host.in_use():
        try:
            await host.open(address).remove()
        except VrrpError as error:
            logger.warning("network cleanup failed: error=%s", error)
