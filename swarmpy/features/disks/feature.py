"""Connects the care of disk space, and the detection of failed disks, to a node."""

from collections.abc import Sequence

from swarmpy.node.feature import Feature
lazy from swarmpy.agent.parts import AgentContext, AgentPart
lazy from swarmpy.api.context import ApiContext
lazy from swarmpy.api.router import Handlers
lazy from swarmpy.features.disks.agent.failures import FailureMonitor
lazy from swarmpy.features.disks.agent.monitor import DiskMonitor
lazy from swarmpy.features.disks.agent.part import DisksPart
lazy from swarmpy.features.disks.api import DisksApi
lazy from swarmpy.features.disks.leader import DiskKeeper
lazy from swarmpy.features.disks.plan import admission, problems
lazy from swarmpy.features.disks.port import DiskPorts, DiskTester
lazy from swarmpy.features.images.port import BlobStore
lazy from swarmpy.manager.leader_loop import LeaderLoop
lazy from swarmpy.manager.parts import ManagerContext, ManagerPart
lazy from swarmpy.plan.rules import Rules


class Disks(Feature):
    """`ports` and `blobs` are None in the simulator, whose images have no size. Only the rules apply then."""

    def __init__(self, ports: DiskPorts | None, blobs: BlobStore | None) -> None:
        self._ports = ports
        self._blobs = blobs
        self._monitor: DiskMonitor | None = None

    @staticmethod
    def rules() -> Rules:
        """Return the expiry of pushed images, and the problems and risks of disks."""
        return Rules(
            commands=admission.COMMANDS,
            problems=(problems.disk_problems,),
            risks=(problems.unlimited_logs, problems.no_cleanup),
        )

    def manager_part(self, manager: ManagerContext) -> ManagerPart | None:
        """Return the leader's cleanup."""
        if (blobs := self._blobs) is None:
            return None
        return ManagerPart(LeaderLoop("disks", lambda leader: DiskKeeper(leader, blobs).run()))

    def agent_part(self, agent: AgentContext) -> AgentPart | None:
        """Return what watches and frees the node's disks."""
        if self._ports is None:
            return None
        part = DisksPart(agent, self._ports)
        self._monitor = part.monitor
        return part

    def api_handlers(self, api: ApiContext) -> Sequence[Handlers]:
        """Return the handlers for usage, pruning and builds."""
        return [DisksApi(api, self._blobs, self.record_build)]

    async def record_build(self, seconds: float, tags: Sequence[str], steps: Sequence[str] | None) -> None:
        """Record what a build on this node's Engine has left, which makes that swarmpy's to remove."""
        if self._monitor is not None:
            await self._monitor.record_build(seconds, tags, steps)


class DiskFailures(Feature):
    """Reports a disk that fails, hangs or has turned read-only."""

    def __init__(self, tester: DiskTester) -> None:
        self._tester = tester

    def agent_part(self, agent: AgentContext) -> AgentPart:
        """Return what probes the node's disks."""
        return FailureMonitor(self._tester, agent.health, agent.state)
