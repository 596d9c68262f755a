"""Aborts the local containers' connections to dead ones, so that their programs connect again."""

import asyncio
import logging
from collections.abc import Callable, Mapping, Set

from swarmpy.agent.local_state import LocalState
from swarmpy.model.network.tables import NetworkTable
from swarmpy.plan.agent.network.dead_tasks import Verdict, judge
from swarmpy.ports import Connections, NetworkError

logger = logging.getLogger(__name__)

_NOTHING = Verdict({}, frozenset())


class ConnectionAborter:
    """Follows the network tables and the addresses of the silent nodes."""

    def __init__(
        self,
        connections: Connections,
        state: LocalState,
        tables: Callable[[], Mapping[str, NetworkTable]],
        silent: Callable[[], Set[str]],
    ) -> None:
        self._connections = connections
        self._state = state
        self._tables = tables
        self._silent = silent
        self._verdicts: dict[str, Verdict] = {}
        """By network ID."""
        self._wake = asyncio.Event()

    def wake_up(self) -> None:
        """Take note that the tables are in effect in the kernel, or that other nodes are silent."""
        overlays = [table for table in self._tables().values() if not table.ingress]
        fenced = [one for table in overlays for one in table.endpoints if one.fenced]
        if fenced or self._silent() or any(verdict != _NOTHING for verdict in self._verdicts.values()):
            self._wake.set()

    async def run(self) -> None:
        """Abort connections until cancelled."""
        while True:
            await self._wake.wait()
            self._wake.clear()
            tables = {key: table for key, table in self._tables().items() if not table.ingress}
            before = {key: self._verdicts.get(key, _NOTHING) for key in tables}
            silent = self._silent()
            self._verdicts = {
                key: judge(table, silent, before[key].suspects) for key, table in tables.items()
            }
            for key, table in tables.items():
                if addresses := self._verdicts[key].dead - before[key].dead:
                    await self._abort(table, addresses)

    async def _abort(self, table: NetworkTable, addresses: frozenset[str]) -> None:
        sandboxes = self._state.sandboxes() or {}
        for endpoint in table.endpoints:
            sandbox = sandboxes.get(endpoint.id)
            if sandbox is None or not sandbox.path:
                continue
            try:
                count = await self._connections.abort(sandbox.path, addresses)
            except NetworkError as error:
                logger.warning(
                    "cannot abort connections to dead tasks: container=%s error=%s", endpoint.name, error
                )
            else:
                if count:
                    logger.info(
                        "aborted connections to dead tasks: container=%s count=%d", endpoint.name, count
                    )
