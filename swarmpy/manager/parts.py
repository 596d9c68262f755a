"""What a feature adds to a manager, and what it is given to work with."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass

from swarmpy.manager.dispatcher.feed import SessionFeed
from swarmpy.manager.dispatcher.session import Session
from swarmpy.manager.leader_loop import LeaderLoop
from swarmpy.manager.store import Store
from swarmpy.manager.writer import Writer
from swarmpy.model.network.diagnostics import Finding
from swarmpy.plan.rules import Rules
from swarmpy.ports import CallHandler, Clock, ControlPlane, ReplicatedLog, RpcTransport
from swarmpy.state.cluster_state import ClusterState


@dataclass(frozen=True, slots=True)
class ManagerContext:
    """The manager that a part runs in."""

    node_id: str
    log: ReplicatedLog
    store: Store
    writer: Writer
    control: ControlPlane
    transport: RpcTransport
    clock: Clock
    rules: Rules
    sessions: Mapping[str, Session]
    """The agents' open sessions by node ID; empty unless this manager leads."""


class ManagerPart:
    """A feature's part of one manager. `loops` run while that manager leads."""

    def __init__(self, *loops: LeaderLoop) -> None:
        self.loops: Sequence[LeaderLoop] = loops

    def calls(self) -> Mapping[str, CallHandler]:
        """Return its RPC handlers by method. Each method needs a row in pki/authorization.py."""
        return {}

    def feeds(self) -> Sequence[SessionFeed]:
        """Return what this part adds to the agents' sessions. Called once."""
        return ()

    async def diagnose(self, state: ClusterState) -> Sequence[Finding]:
        """Return its findings for `net doctor`, which lists them before the core's of the same kind."""
        return ()

    async def hand_over(self, node_id: str) -> str:
        """Begin to copy what only a departing node stores. Return what remains, or "" if the node may go.

        Called repeatedly on the leader. Raises FailedPrecondition if it cannot be copied.
        """
        return ""

    def start(self) -> None:
        """Start the work that goes on whether or not this manager leads."""

    async def stop(self) -> None:
        """End what `start` began. It may be started again."""
