"""The interface through which a feature takes part in the agents' sessions on the leader."""

from collections.abc import Iterable
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from swarmpy.manager.dispatcher.session import Session
    from swarmpy.model import messages as m
    from swarmpy.model.objects import Node
    from swarmpy.state.cluster_state import ClusterState


class SessionFeed:
    """Lets a feature add to what the dispatcher sends to agents, and see what it receives from them.

    A subclass overrides only the methods that it needs. It keeps its state for each session in a
    `WeakKeyDictionary`, because every new session starts without any state.
    """

    def affects_all(self, before: ClusterState, after: ClusterState) -> bool:
        """Return whether a change of the cluster state may alter what this feed sends.

        If so, the dispatcher wakes all sessions. A feed need not check for a change of the cluster object,
        which always wakes all sessions.
        """
        return False

    def amend(self, state: ClusterState, node: Node | None, update: m.ClusterUpdate) -> m.ClusterUpdate:
        """Return the node's `update` with this feed's fields set. They also go into the Welcome message."""
        return update

    def messages(self, state: ClusterState, session: Session) -> Iterable[m.LeaderMessage]:
        """Return the messages that the session's agent has not been sent yet.

        They are sent after the `ClusterUpdate`, and before the network tables and the tasks.
        """
        return ()

    def on_message(self, session: Session, message: m.AgentMessage) -> None:
        """Handle a message from an agent that the dispatcher itself does not handle."""
