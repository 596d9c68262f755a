"""Reconciles a node's copies with their assignments, and reports them to the leader."""

import asyncio
import logging
from collections.abc import Mapping
from contextlib import suppress

from msgspec.structs import replace

from swarmpy.agent.backoff import Backoff
from swarmpy.agent.parts import AgentContext
from swarmpy.features.replication.agent import memory
from swarmpy.features.replication.agent.copy import CopyWorker
from swarmpy.features.replication.plan import steps
from swarmpy.features.replication.port import ReplicaError, Replicas
from swarmpy.model import decoding
from swarmpy.model.drbd import Device
from swarmpy.model.streams import replicas as rs
from swarmpy.ports import Channel

logger = logging.getLogger(__name__)

POLL_INTERVAL = 1.0
"""Seconds between observations while DRBD reports no change."""
SHUTDOWN_TIMEOUT = 15.0


class Reconciler:
    """Reconciles this node's copies with the leader's assignments, and reports their state.

    Until a leader has sent assignments, it only observes, which records a failed disk.
    """

    def __init__(self, agent: AgentContext, replicas: Replicas) -> None:
        self._agent = agent
        self._replicas = replicas
        self._assignments: dict[str, rs.Assignment] = {}
        self._remembered: dict[str, rs.Assignment] | None = None
        self._is_saved = True
        self._workers: dict[str, CopyWorker] = {}
        self._report: rs.NodeReport | None = None
        self._listeners: list[asyncio.Event] = []
        """One for each open stream. It is set when there is a new report."""
        self._wake = asyncio.Event()
        self._backoff = Backoff(logger)
        self._is_shutting_down = False

    async def run(self) -> None:
        """Reconcile until cancelled. The copies are left as they are."""
        try:
            while True:
                self._wake.clear()
                try:
                    await self._reconcile()
                except ReplicaError as error:
                    self._backoff.record_failure(
                        "observe", f"cannot observe replicated volumes: error={error}"
                    )
                    await asyncio.sleep(POLL_INTERVAL)
                await self._wait()
        finally:
            await self._cancel_steps()

    async def _cancel_steps(self) -> None:
        for worker in self._workers.values():
            worker.stop_probing()
        if tasks := self._running():  # after a simulated crash, an empty `gather` would create a loop
            for task in tasks:
                task.cancel()
            await asyncio.gather(*tasks, return_exceptions=True)

    def _running(self) -> list[asyncio.Task[None]]:
        return [task for worker in self._workers.values() for task in worker.running.values()]

    async def _wait(self) -> None:
        waits = [asyncio.create_task(self._wake.wait()), asyncio.create_task(self._replicas.changed())]
        try:
            await asyncio.wait(waits, timeout=POLL_INTERVAL, return_when=asyncio.FIRST_COMPLETED)
        finally:
            for task in waits:
                task.cancel()

    async def _reconcile(self) -> None:
        """Observe the devices, advance each assigned copy, and update the node's report.

        Assignments are read before the devices, so that no report is older than its epoch.
        """
        assignments = self._assignments
        remembered = await self._remember(assignments)
        busy = {key: set(worker.running) for key, worker in self._workers.items()}
        devices = await self._replicas.observe()
        if self._assignments is not assignments or self._is_shutting_down:
            return
        for key in sorted(self._workers.keys() - assignments.keys()):
            self._workers[key].stop_probing()
        self._workers = {key: one for key, one in self._workers.items() if key in assignments or one.running}
        reports = [self._advance(one, devices, busy.get(key, set())) for key, one in assignments.items()]
        reports += [
            rs.CopyReport(id=key, device=replace(device, link=None), remembered=remembered.get(key))
            for key, device in devices.items()
            if key not in assignments
        ]
        for key in [key for key in remembered if key not in devices and key not in assignments]:
            del remembered[key]
        served = (one.name for key, one in assignments.items() if steps.is_served(one, devices.get(key)))
        self._serve_volumes(frozenset(served))
        self._agent.state.has_frozen_volume = any(device.frozen for device in devices.values())
        report = rs.NodeReport(tuple(item for item in reports if item is not None))
        if report != self._report:
            self._report = report
            for listener in self._listeners:
                listener.set()

    def _serve_volumes(self, names: frozenset[str]) -> None:
        if names != self._agent.state.served_volumes:
            self._agent.state.served_volumes = names
            self._agent.tasks_changed()

    def _advance(
        self, assignment: rs.Assignment, devices: Mapping[str, Device], busy: set[steps.Step]
    ) -> rs.CopyReport | None:
        """Start a copy's due steps, and return its report.

        A copy that is being created is not reported, since it would count as missing or deleted.
        """
        key = assignment.id
        if key not in self._workers:
            self._workers[key] = CopyWorker(self._agent, self._replicas, self._wake.set)
        namesakes = {one.id for one in devices.values() if one.volume == assignment.name} - {key}
        report = self._workers[key].advance(
            assignment, devices.get(key), busy, online=bool(self._listeners), has_namesake=bool(namesakes)
        )
        if report.device is None and (unknown := namesakes - self._assignments.keys()):
            error = (
                f"it has the copy {min(unknown)} of volume {assignment.name}, which the cluster does not list"
            )
            report = replace(report, error=error)
        return None if busy and report.device is None else report

    async def _remember(self, assignments: Mapping[str, rs.Assignment]) -> dict[str, rs.Assignment]:
        """Save the assignments before they are acted on. A bad disk must not keep a volume frozen."""
        disk = self._agent.disk
        if self._remembered is None:
            self._remembered = await disk.run_blocking(lambda: memory.load(disk))
        latest = self._remembered | {key: memory.lasting_part(one) for key, one in assignments.items()}
        if latest != self._remembered or not self._is_saved:
            self._remembered = latest
            self._is_saved = await self._backoff.save("replicated volumes", disk, memory.save, dict(latest))
        return self._remembered

    def _assign(self, message: rs.Assignments) -> None:
        """Accept the leader's assignments, and wake the loop if they have changed.

        A deposed leader's stream may still be open, so no copy goes back to an earlier epoch.
        """
        latest = {}
        for new in message.copies:
            old = self._assignments.get(new.id)
            latest[new.id] = old if old is not None and old.epoch > new.epoch else new
        if latest != self._assignments:
            self._assignments = latest
            self._wake.set()

    async def serve(self, channel: Channel, first: rs.Assignments) -> None:
        """Exchange assignments and reports with a leader, until it falls silent. Raises TransportError."""
        has_report = asyncio.Event()
        self._listeners.append(has_report)
        self._assign(first)
        self._report = None
        self._wake.set()
        sender = asyncio.create_task(self._send_reports(channel, has_report), name="replica-reports")
        try:
            with suppress(TimeoutError):
                while True:
                    async with asyncio.timeout(rs.SILENCE_TIMEOUT):
                        self._assign(decoding.convert(await channel.recv(), rs.Assignments))
        finally:
            self._listeners.remove(has_report)
            self._wake.set()
            sender.cancel()
            await asyncio.gather(sender, return_exceptions=True)

    async def _send_reports(self, channel: Channel, has_report: asyncio.Event) -> None:
        while True:
            with suppress(TimeoutError):
                async with asyncio.timeout(rs.KEEPALIVE):
                    await has_report.wait()
            has_report.clear()
            if self._report is not None:
                await channel.send(rs.SYNC.encode_reply(self._report))

    async def shut_down(self) -> None:
        """Unmount and disconnect all copies for good. Once the network is gone, unmounting would hang."""
        self._is_shutting_down = True
        self._serve_volumes(frozenset())
        try:
            async with asyncio.timeout(SHUTDOWN_TIMEOUT):
                await self._cancel_steps()
                await asyncio.gather(*map(self._release, (await self._replicas.observe()).values()))
        except (TimeoutError, ReplicaError) as error:
            logger.warning("cannot release the replicated volumes: error=%r", error)

    async def _release(self, device: Device) -> None:
        if device.frozen:
            await self._replicas.abandon(device.id)
        elif device.primary:
            await self._replicas.demote(device.id)
        await self._replicas.disconnect(device.id)
