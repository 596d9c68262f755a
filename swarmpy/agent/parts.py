"""What a feature adds to an agent, and what it is given to work with."""

from collections.abc import Awaitable, Callable, Iterable, Mapping
from dataclasses import dataclass
from typing import Any

from swarmpy.agent.health import NodeHealth
from swarmpy.agent.local_state import LocalState
from swarmpy.agent.network.probes import PeerMonitor
from swarmpy.agent.network.reconciler import NetworkReconciler
from swarmpy.agent.network.task_proxy import TaskProxy
from swarmpy.agent.session import Session
from swarmpy.agent.tasks.hooks import TaskHooks
from swarmpy.model.messages import LeaderMessage
from swarmpy.model.objects import NodeDescription
from swarmpy.model.streams.traffic import Versions
from swarmpy.plan.template import NodeContext
from swarmpy.ports import Disk, Engine, Entropy, NodeClock, RpcTransport, Volumes
from swarmpy.ports.metrics import NodeMetrics
from swarmpy.streams.calls import Handler


@dataclass(frozen=True, slots=True, kw_only=True)
class AgentContext:
    """The agent that a part runs in."""

    node_id: str
    cluster_id: str
    engine: Engine
    volumes: Volumes
    transport: RpcTransport
    disk: Disk
    clock: NodeClock
    entropy: Entropy
    state: LocalState
    health: NodeHealth
    facts: Callable[[], NodeContext]
    """Returns what is known about the node so far."""
    description_changed: Callable[[], None]
    """Asks each part to `describe` the node again, and reports the result."""
    tasks_changed: Callable[[], None]
    """Has the tasks planned again, after a change to `state`."""
    session: Session
    network: NetworkReconciler
    peers: PeerMonitor
    metrics: Callable[[], NodeMetrics]
    """Returns what all parts have measured."""
    request_totals: Callable[[], Awaitable[Mapping[str, Versions]]]
    """Returns what this node's proxy has served, by service name."""


class AgentPart(TaskHooks):
    """A feature's part of one agent. It overrides what it needs."""

    def handlers(self) -> Iterable[Handler]:
        """Return the handlers of its calls from managers."""
        return ()

    def task_proxy(self) -> TaskProxy | None:
        """Return its proxy, which must let go of a task before the task is stopped."""
        return None

    async def restore(self) -> None:
        """Read what it saved, before any task runs. If this raises OSError, it is called again.

        It must not call the Engine: at boot, the Engine starts only after the agent has.
        """

    def loops(self) -> Mapping[str, Callable[[], Awaitable[None]]]:
        """Return its loops by name. They run until the agent stops, and are restarted if they fail."""
        return {}

    def on_message(self, message: LeaderMessage) -> None:
        """Take note of a message from the leader, after the agent has."""

    def info(self) -> Mapping[str, str]:
        """Return the fields that it adds to `Swarm` in GET /info."""
        return {}

    def set_autolock(self, enabled: bool) -> None:
        """With autolock, keep keys out of the agent's files. This may be called before `restore`."""

    def on_engine_info(self, info: Mapping[str, Any]) -> None:
        """Take note of the Engine's GET /info, which is read before the first session and then regularly."""

    def describe(self, description: NodeDescription) -> NodeDescription:
        """Return the node's description with this part's fields up to date."""
        return description

    def measure(self, metrics: NodeMetrics) -> NodeMetrics:
        """Return the node's measurements with this part's added."""
        return metrics

    async def hand_over(self) -> None:
        """Send visitors to other nodes, before a shutdown or a leave stops anything that serves them."""

    async def shut_down(self) -> None:
        """Prepare for the host's shutdown, once the tasks have stopped."""

    async def stop(self) -> None:
        """Stop with the daemon, and leave containers running."""

    async def wipe(self) -> None:
        """Remove what this part has set up, once the tasks and networks of a leaving node are gone."""
