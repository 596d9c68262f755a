"""Connects replicated volumes to a node."""

from collections.abc import Sequence

from swarmpy.node.feature import Feature
lazy from swarmpy.agent.parts import AgentContext, AgentPart
lazy from swarmpy.api.context import ApiContext
lazy from swarmpy.api.router import Handlers
lazy from swarmpy.features.replication.agent.part import ReplicationPart
lazy from swarmpy.features.replication.api import ReplicationApi
lazy from swarmpy.features.replication.leader.arbiter import Arbiter
lazy from swarmpy.features.replication.plan import admission, metrics, problems
lazy from swarmpy.features.replication.port import ReplicaHost
lazy from swarmpy.manager.leader_loop import LeaderContext, LeaderLoop
lazy from swarmpy.manager.parts import ManagerContext, ManagerPart
lazy from swarmpy.model.labels.replication import LABEL
lazy from swarmpy.plan.rules import Rules
lazy from swarmpy.plan.volumes.replica_notes import service_notes
lazy from swarmpy.state.cluster_state import ClusterState


class Replication(Feature):
    """Keeps this node's copies on `host`. With None, the node holds none."""

    def __init__(self, host: ReplicaHost | None) -> None:
        self._host = host

    @staticmethod
    def rules() -> Rules:
        """Return the commands on replicated volumes, and what is reported about them."""
        return Rules(
            commands=admission.COMMANDS,
            problems=(problems.volume_problems,),
            risks=(problems.risks, problems.image_data),
            notes=(service_notes,),
            gauges=(metrics.volume_gauges,),
        )

    def manager_part(self, manager: ManagerContext) -> ManagerPart:
        """Return the leader's loop."""
        return ManagerPart(LeaderLoop("replicas", _arbitrate))

    def agent_part(self, agent: AgentContext) -> AgentPart | None:
        """Return the part that looks after this node's copies."""
        return ReplicationPart(agent, self._host) if self._host else None

    def api_handlers(self, api: ApiContext) -> Sequence[Handlers]:
        """Return the handlers that convert and resize volumes."""
        return [ReplicationApi(api)]


async def _arbitrate(leader: LeaderContext) -> None:
    with leader.watch(_may_begin) as watch:
        await watch.wait_until(_is_used)
    await Arbiter(leader).run()


def _may_begin(old: ClusterState, new: ClusterState) -> bool:
    return bool(new.replicated_volumes.rows) or old.services is not new.services or old.nodes is not new.nodes


def _is_used(state: ClusterState) -> bool:
    holders = (node.description.replication for node in state.nodes.rows.values())
    return (
        bool(state.replicated_volumes.rows)
        or any(about is not None and about.has_copies for about in holders)
        or any(LABEL in service.spec for service in state.services.rows.values())
    )
