"""A simulated cluster that is split in two by `init --force-new-cluster` on a partitioned manager."""

import asyncio
import json
from collections.abc import Awaitable, Callable
from typing import Any

from swarmpy.model.commands import AnyCommand, UpdateNode
from swarmpy.ports import RaftRole
from swarmpy.sim.runs import quiet_logs
from swarmpy.sim.scenarios.cluster import ClusterScenario
from tests.sim.scenarios.scripted import roles, until


class SplitBrain:
    """Partitions m3 from m1, m2 and w1, forces a new cluster on it, and reconnects the two sides."""

    def __init__(self, cluster: ClusterScenario) -> None:
        self.cluster = cluster
        self.machines = cluster.sim.machines
        self._heal: Callable[[], None] = lambda: None

    def partition(self) -> None:
        """Isolate m3 from all other machines."""
        rest = [machine.host for machine in self.machines.values() if machine.name != "m3"]
        self._heal = self.cluster.sim.net.partition([self.machines["m3"].host], rest)

    async def force_new_cluster(self, name: str = "m3") -> None:
        """Run `init --force-new-cluster` on the named machine."""
        machine = self.machines[name]

        async def work() -> str:
            await machine.program_state["node"]._member.force_new_cluster()
            return ""

        assert await self.cluster.operator.run_on(machine, work(), "force new cluster")
        await until(self.cluster, machine.is_leader)

    async def reconnect(self) -> None:
        """Heal the partition and restart the other daemons, so that they all look for a leader."""
        self._heal()
        for machine in list(self.machines.values()):
            if machine.name != "m3":
                machine.kill()
                machine.start()
        await asyncio.sleep(30)

    def member_id(self, name: str) -> tuple[int, bool, bool]:
        """Return the member's recorded generation and `has_log` flag, and whether its journal exists."""
        kept = self.member(name).record
        journal = any(path.startswith("raft/journal/") for path in self.machines[name].storage.live)
        return kept.generation, kept.has_log, journal

    def member(self, name: str) -> Any:
        return self.machines[name].program_state["node"]._member

    async def set_role(self, name: str, role: str) -> None:
        """Set the named machine's role in the new cluster."""
        control, node_id = self.cluster.control(self.machines["m3"]), self.member(name).record.node_id
        assert control is not None
        node = (await control.read_state()).nodes[node_id]
        spec = json.dumps({**json.loads(node.spec), "Role": role})
        command: AnyCommand = UpdateNode(node=node.id, version=node.version, spec=spec)
        await control.submit(command)

    async def wait_for_voter(self, name: str) -> None:
        """Wait until the named machine is a voter in the new cluster."""
        mine = self.cluster.log_of(self.machines["m3"])
        assert mine is not None

        def is_voter() -> bool:
            voters = {member.id for member in mine.status().members if member.voter}
            return roles(self.cluster, self.machines[name]) == [RaftRole.FOLLOWER] and len(voters) == 2

        await until(self.cluster, is_voter, 60)


def run_scenario(scene: Callable[[SplitBrain], Awaitable[None]], *, workers: int = 1) -> None:
    """Form a cluster and run `scene`. Only crashes count as violations."""
    cluster = ClusterScenario(1, workers=workers, faults=[])
    violate = cluster.sim.report_violation
    finished = list[bool]()

    def report_crashes(rule: str, message: str) -> None:
        if rule == "no-crash":
            violate(rule, message)

    async def main() -> None:
        await cluster.form()
        await scene(SplitBrain(cluster))
        finished.append(True)

    cluster.sim.report_violation = report_crashes  # type: ignore[method-assign]  # see the module docstring
    cluster.main = main  # type: ignore[method-assign]  # replaces the random workload
    with quiet_logs():
        outcome = cluster.run()
    assert outcome.violation is None, outcome.violation
    assert finished
