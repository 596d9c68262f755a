"""Connects the overview to a node."""

from collections.abc import Sequence

from swarmpy.node.feature import Feature
lazy from swarmpy.api.context import ApiContext
lazy from swarmpy.api.router import Handlers
lazy from swarmpy.features.history.port.records import RecordStore
lazy from swarmpy.features.status.api.handlers import OverviewApi
lazy from swarmpy.manager.parts import ManagerContext
lazy from swarmpy.ports import RpcTransport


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
        return [OverviewApi(api, self._records, lambda: self._transport)]
