"""Connects notifications to a node."""

from collections.abc import Sequence
from typing import TYPE_CHECKING

from swarmpy.node.feature import Feature

if TYPE_CHECKING:
    from swarmpy.api.context import ApiContext
    from swarmpy.api.router import Handlers
    from swarmpy.features.notifications.port import Messenger
    from swarmpy.manager.parts import ManagerContext, ManagerPart
    from swarmpy.plan.rules import Rules
    from swarmpy.ports import Disk


class Notifications(Feature):
    """Sends through `messenger`, and keeps on `disk` what was sent but is not yet in the cluster state."""

    def __init__(self, messenger: Messenger, disk: Disk) -> None:
        self._messenger = messenger
        self._disk = disk

    @staticmethod
    def rules() -> Rules:
        """Return the commands on receivers, and the problem of a receiver that fails."""
        from swarmpy.features.notifications.plan import admission, problems
        from swarmpy.plan.rules import Rules

        return Rules(commands=admission.COMMANDS, problems=(problems.receiver_problems,))

    def manager_part(self, manager: ManagerContext) -> ManagerPart:
        """Return the notifier, which also runs on followers, to report a lost quorum."""
        from swarmpy.features.notifications.manager.watch import NotifierWatch

        return NotifierWatch(manager, self._messenger, self._disk)

    def api_handlers(self, api: ApiContext) -> Sequence[Handlers]:
        """Return the handlers for receivers."""
        from swarmpy.features.notifications.api import NotificationsApi

        return [NotificationsApi(api, self._messenger)]
