"""Connects notifications to a node."""

from collections.abc import Sequence

from swarmpy.node.feature import Feature
lazy from swarmpy.api.context import ApiContext
lazy from swarmpy.api.router import Handlers
lazy from swarmpy.features.notifications.api import NotificationsApi
lazy from swarmpy.features.notifications.manager.watch import NotifierWatch
lazy from swarmpy.features.notifications.plan import admission, problems
lazy from swarmpy.features.notifications.port import Messenger
lazy from swarmpy.manager.parts import ManagerContext, ManagerPart
lazy from swarmpy.plan.rules import Rules
lazy from swarmpy.ports import Disk


class Notifications(Feature):
    """Sends through `messenger`, and keeps on `disk` what was sent but is not yet in the cluster state."""

    def __init__(self, messenger: Messenger, disk: Disk) -> None:
        self._messenger = messenger
        self._disk = disk

    @staticmethod
    def rules() -> Rules:
        """Return the commands on receivers, and the problem of a receiver that fails."""
        return Rules(commands=admission.COMMANDS, problems=(problems.receiver_problems,))

    def manager_part(self, manager: ManagerContext) -> ManagerPart:
        """Return the notifier, which also runs on followers, to report a lost quorum."""
        return NotifierWatch(manager, self._messenger, self._disk)

    def api_handlers(self, api: ApiContext) -> Sequence[Handlers]:
        """Return the handlers for receivers."""
        return [NotificationsApi(api, self._messenger)]
