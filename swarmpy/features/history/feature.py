"""Connects the history to a node."""

from __future__ import annotations

from typing import TYPE_CHECKING

from msgspec.structs import replace

from swarmpy.node.feature import Feature

if TYPE_CHECKING:
    from swarmpy.model.objects import Cluster, Node
    from swarmpy.plan.rules import Rules
    from swarmpy.ports import InitRequest


class History(Feature):
    """The history's setting and purges, and the logs that it keeps."""

    @staticmethod
    def rules() -> Rules:
        """Return the admission of the setting and of purges."""
        from swarmpy.features.history.plan import admission
        from swarmpy.plan.rules import Rules

        return Rules(commands=admission.COMMANDS, amendments=(admission.amend,))

    def configure_cluster(self, cluster: Cluster, first: Node, request: InitRequest) -> Cluster:
        """Turn the history on in a new cluster, unless its spec says otherwise."""
        from swarmpy.features.history.plan import settings
        from swarmpy.model.labels.history import DEFAULT_BYTES

        return settings.with_label_applied(replace(cluster, history_bytes=DEFAULT_BYTES))
