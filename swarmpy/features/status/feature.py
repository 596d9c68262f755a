"""Connects the overview to a node."""

from collections.abc import Sequence
from typing import TYPE_CHECKING

from swarmpy.node.feature import Feature

if TYPE_CHECKING:
    from swarmpy.api.context import ApiContext
    from swarmpy.api.router import Handlers
    from swarmpy.features.history.port.records import RecordStore
    from swarmpy.manager.parts import ManagerContext
    from swarmpy.ports import RpcTransport


class Overview(Feature):
    """Works only on request. `records` has the history's figures."""

    def __init__(self, records: RecordStore) -> None:
        self._records = records
        self._transport: RpcTransport | None = None

    def manager_part(self, manager: ManagerContext) -> None:
        """Keep the transport, which reaches the other managers when there is no leader."""
        self._transport = manager.transport

    def api_handlers(self, api: ApiContext) -> Sequence[Handlers]:
        """Return the handler of the overview."""
        from swarmpy.features.status.api.handlers import OverviewApi

        return [OverviewApi(api, self._records, lambda: self._transport)]
