"""The rules of a cluster with every feature."""

from swarmpy.features.notifications.feature import Notifications
from swarmpy.features.snapshots.feature import Snapshots
from swarmpy.node.feature import rules_of

RULES = rules_of(
    [
        Snapshots,
        Notifications,
    ]
)
