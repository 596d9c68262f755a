"""Connects the history to a node."""

from collections.abc import Callable, Sequence
from functools import cached_property

from swarmpy.node.feature import Feature
lazy from swarmpy.agent.parts import AgentContext, AgentPart
lazy from swarmpy.api.context import ApiContext
lazy from swarmpy.api.router import Handlers
lazy from swarmpy.features.history.agent.logs import LogRecorder
lazy from swarmpy.features.history.agent.sampler import Sampler
lazy from swarmpy.features.history.api.figures import FiguresApi
lazy from swarmpy.features.history.api.log_loss import LogLossApi
lazy from swarmpy.features.history.api.logs import KeptLogsApi
lazy from swarmpy.features.history.api.timeline import TimelineApi
lazy from swarmpy.features.history.manager.logs import LogCopies
lazy from swarmpy.features.history.manager.recorder import Recorder
lazy from swarmpy.features.history.plan import actions, admission
lazy from swarmpy.features.history.port.logs import KeptLogs
lazy from swarmpy.features.history.port.records import RecordStore
lazy from swarmpy.features.history.port.usage import KernelUsage
lazy from swarmpy.manager.parts import ManagerContext, ManagerPart
lazy from swarmpy.model.streams.kept_logs import Holding
lazy from swarmpy.plan.rules import Rules


class History(Feature):
    """The history's purges, and the logs that it keeps.

    The simulator has no `open_logs`, because its Engines write no files. Only the rules apply then.
    """

    def __init__(self, open_logs: Callable[[], KeptLogs] | None = None) -> None:
        self._open_logs = open_logs
        self._recorder: LogRecorder | None = None

    @cached_property
    def _logs(self) -> KeptLogs | None:
        return self._open_logs() if self._open_logs else None

    @staticmethod
    def rules() -> Rules:
        """Return the admission of purges, and the record of actions on data."""
        return Rules(commands=admission.COMMANDS, amendments=(admission.amend,), recorders=(actions.record,))

    def manager_part(self, manager: ManagerContext) -> ManagerPart | None:
        """Return the part that stores copies and sends the settings."""
        return LogCopies(manager, self._logs) if self._logs else None

    def agent_part(self, agent: AgentContext) -> AgentPart | None:
        """Return the part that records the node's logs."""
        self._recorder = LogRecorder(agent, self._logs) if self._logs else None
        return self._recorder

    def api_handlers(self, api: ApiContext) -> Sequence[Handlers]:
        """Return the handlers that search and purge logs, and that say which depend on a node."""
        return [KeptLogsApi(api), LogLossApi(api, self._own_holdings)]

    async def _own_holdings(self) -> list[Holding]:
        return (await self._recorder.holdings()).holdings if self._recorder else []


class Charts(Feature):
    """The history's figures and events, of which each manager has a copy in `store`."""

    def __init__(self, store: RecordStore, kernel: KernelUsage | None = None) -> None:
        self._store = store
        self._kernel = kernel

    def manager_part(self, manager: ManagerContext) -> ManagerPart:
        """Return the part that records events and, on the leader, collects the figures."""
        return Recorder(manager, self._store)

    def agent_part(self, agent: AgentContext) -> AgentPart:
        """Return the part that samples the node."""
        return Sampler(agent, self._store, self._kernel)

    def api_handlers(self, api: ApiContext) -> Sequence[Handlers]:
        """Return the handlers for the figures and the timeline."""
        return [FiguresApi(api, self._store), TimelineApi(api, self._store)]
