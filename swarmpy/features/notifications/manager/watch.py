"""Waits for the first receiver, so that a cluster without one never imports the notifier."""

import asyncio
import logging
from collections.abc import Mapping

from swarmpy.features.notifications.port import Messenger
from swarmpy.manager.leader_loop import Watch
from swarmpy.manager.parts import ManagerContext, ManagerPart
from swarmpy.ports import Body, CallHandler, Disk, Peer
from swarmpy.state.cluster_state import ClusterState
from swarmpy.streams.task_group import TaskGroup
lazy from swarmpy.features.notifications.manager.journal import Journal
lazy from swarmpy.features.notifications.manager.notifier import Notifier
lazy from swarmpy.features.notifications.manager.outage import OutageReporter

logger = logging.getLogger(__name__)

RESTART_DELAY = 30.0


class NotifierWatch(ManagerPart):
    """Runs on every manager, whether or not there is a leader."""

    def __init__(self, manager: ManagerContext, messenger: Messenger, disk: Disk) -> None:
        super().__init__()
        self._manager = manager
        self._messenger = messenger
        self._disk = disk
        self._reporter: OutageReporter | None = None
        self._task: asyncio.Task[None] | None = None

    def calls(self) -> Mapping[str, CallHandler]:
        """Serve `notify.outage`: whether this manager has a leader, and what it has reported."""
        return {"notify.outage": self._serve_outage}

    async def _serve_outage(self, _peer: Peer, _body: Body) -> Body:
        report = self._reporter.report() if self._reporter else {}
        return {"has_leader": self._manager.log.status().leader is not None, **report}

    def start(self) -> None:
        """Start in the background."""
        self._task = asyncio.create_task(self._run(), name="notifications")

    async def stop(self) -> None:
        """Stop, and abandon the deliveries that are under way."""
        if self._task is not None:
            self._task.cancel()
            await asyncio.gather(self._task, return_exceptions=True)

    async def _run(self) -> None:
        with Watch(self._manager.store, lambda _old, new: _has_receivers(new)) as watch:
            await watch.wait_until(_has_receivers)
        journal = await Journal.load(self._disk)
        self._reporter = OutageReporter(self._manager, self._messenger, journal)
        while True:
            try:
                async with TaskGroup() as group:
                    group.create_task(self._reporter.run(), name="outage-reporter")
                    await Notifier(self._manager, self._messenger, journal, group).run()
            except* Exception:
                logger.exception("notifier failed, restarting it")
            await asyncio.sleep(RESTART_DELAY)


def _has_receivers(state: ClusterState) -> bool:
    return len(state.receivers) > 0
