"""The interface through which a feature takes part in the agents' sessions on the leader."""

from collections.abc import Iterable
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from swarmpy.manager.dispatcher.session import Session
    from swarmpy.model import messages as m
    from swarmpy.model.objects import Node
    from swarmpy.state.cluster_state import ClusterState


class SessionFeed:
    """Adds to what the dispatcher sends, and sees what it receives. It overrides what it needs.

    It keeps what it knows of a session in a `WeakKeyDictionary`, because every new session starts afresh.
    """

    def affects_all(self, before: ClusterState, after: ClusterState) -> bool:
        """Return whether a change may alter what it sends. One of the cluster always may."""
        return False

    def amend(self, state: ClusterState, node: Node | None, update: m.ClusterUpdate) -> m.ClusterUpdate:
        """Return a node's settings with its own fields set. They also go into the Welcome."""
        return update

    def messages(self, state: ClusterState, session: Session) -> Iterable[m.LeaderMessage]:
        """Return what the agent has yet to get. It is sent after the settings, before networks and tasks."""
        return ()

    def on_message(self, session: Session, message: m.AgentMessage) -> None:
        """Take note of a message from an agent, for which the dispatcher has no use."""
