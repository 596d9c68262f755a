"""A simulated cluster operator that adds, promotes, demotes, removes, wipes and repairs nodes.

The operator is careful: it never gives up a disk that the remaining managers need for quorum.
"""

import asyncio
import json
from collections.abc import Callable, Coroutine
from typing import Any

from swarmpy.adapters.raft.errors import MembershipError
from swarmpy.model.commands import AnyCommand, RemoveNode, UpdateNode
from swarmpy.model.errors import ClusterError
from swarmpy.model.lifecycle import NodeState
from swarmpy.model.objects import Node
from swarmpy.node import record
from swarmpy.ports import RaftError
from swarmpy.sim.checkers.raft import RaftChecker
from swarmpy.sim.fakes.cluster_view import ClusterView
from swarmpy.sim.fakes.disk import SimDisk
from swarmpy.sim.fakes.environment import SimMachine
from swarmpy.sim.fakes.transport import ANONYMOUS_PEER
from swarmpy.state.cluster_state import ClusterState

REQUEST_TIMEOUT = 15.0
"""Operator request timeout, in virtual seconds."""
REPAIR_INTERVAL = 1.0
"""Virtual seconds between repair passes."""
MAX_NEW_MACHINES = 3
"""Maximum number of machines added in one run."""

CommandBuilder = Callable[[ClusterState], AnyCommand | None]
AddMachine = Callable[[str, str, str], SimMachine]
"""Creates a stopped machine from its name, IP address and role."""


class Operator:
    """Performs membership operations on behalf of faults, and repairs the cluster afterwards."""

    def __init__(self, cluster: ClusterView, raft: RaftChecker, add_machine: AddMachine) -> None:
        self.cluster = cluster
        self._raft = raft
        self._add_machine = add_machine
        self.sim = cluster.sim
        self.rng = cluster.sim.make_rng("keeper")
        self.added_machines = 0
        self._leaving: set[str] = set()
        self._tasks: list[asyncio.Task[Any]] = []

    # ------------------------------------------------------------ queries

    def node_of(self, machine: SimMachine) -> str:
        """Return the node ID stored on the machine's disk, or ""."""
        if machine.disk_corrupted or machine.fatal_error:
            return ""
        try:
            found = record.load(SimDisk(machine.storage))
        except ValueError:
            return ""
        return found.node_id if found is not None else ""

    def machines_by_node(self) -> dict[str, SimMachine]:
        """Return the machines, keyed by node ID."""
        found = {self.node_of(machine): machine for machine in self.sim.machines.values()}
        found.pop("", None)
        return found

    def join_address(self, machine: SimMachine) -> str:
        """Return the address of a manager through which `machine` can join."""
        addresses = [
            other.address
            for other in self.sim.running
            if other is not machine and self.cluster.control(other) is not None
        ]
        return self.rng.choice(addresses) if addresses else self.sim.machines["m1"].address

    def managers(self) -> list[SimMachine]:
        """Return the machines that are running a manager."""
        return [machine for machine in self.sim.running if self.cluster.control(machine) is not None]

    def can_spare(self, machine: SimMachine | None, *, demoted: int = 0) -> bool:
        """Whether quorum survives permanently losing the machine's disk and `demoted` live managers.

        This must hold for every membership in use, including changes in progress.
        """
        healthy = {
            other.identity.node_id
            for other in self.sim.machines.values()
            if other is not machine
            and other.identity is not ANONYMOUS_PEER
            and other.name not in self._leaving
            and not other.disk_corrupted
            and not other.fatal_error
        }
        state = self.cluster.latest_state()
        leaving = demoted + sum(
            bool(node.manager_address) and node.view.role == "worker" for node in state.nodes
        )
        for membership in self._raft.memberships():
            all_members = {member.id for member in membership.members}
            for member_ids in (set(membership.voters()), all_members):
                alive = len(member_ids & healthy) - leaving
                if alive * 2 <= len(member_ids) - leaving:
                    return False
        return True

    # ------------------------------------------------------------ requests

    def spawn(self, work: Coroutine[Any, Any, None]) -> asyncio.Task[None]:
        """Run `work` in the background."""
        task = asyncio.get_running_loop().create_task(work)
        self._tasks.append(task)
        return task

    async def wait_idle(self) -> None:
        """Wait for all background work to finish."""
        while self._tasks:
            await self._tasks.pop()

    async def submit(self, build: CommandBuilder, description: str) -> bool:
        """Build a command from a random manager's state and submit it there. Return whether it succeeded."""
        managers = self.managers()
        if not managers:
            return False
        machine = self.rng.choice(managers)
        return await self.run_on(machine, self._submit_on(machine, build), f"{description} on {machine.name}")

    async def run_on(self, machine: SimMachine, work: Coroutine[Any, Any, str], description: str) -> bool:
        """Run `work` in the machine's process, which may die in the meantime. Return whether it succeeded."""
        task = self.sim.loop.spawn(machine.process, work)
        await asyncio.wait({task}, timeout=REQUEST_TIMEOUT)
        failure = "no response"
        if task.done():
            error = task.exception()
            if error is not None:
                self.sim.report_crash(machine.name, error)
            else:
                failure = task.result()
        self.sim.trace.emit("operator", f"{description}: {failure or 'done'}")
        return not failure

    async def _submit_on(self, machine: SimMachine, build: CommandBuilder) -> str:
        control = self.cluster.control(machine)
        if control is None:
            return "no longer a manager"
        try:
            command = build(await control.read_state())
            if command is None:
                return "nothing to do"
            await control.submit(command)
        except ClusterError as error:
            return str(error)
        return ""

    # ------------------------------------------------------------ membership operations

    async def set_role(self, node_id: str, role: str) -> bool:
        """Promote or demote a node."""

        def build(state: ClusterState) -> AnyCommand | None:
            node = state.nodes.get(node_id)
            if node is None or node.view.role == role:
                return None
            spec = {**json.loads(node.spec), "Role": role}
            return UpdateNode(node=node.id, version=node.version, spec=json.dumps(spec))

        accepted = await self.submit(build, f"set role of {node_id[:6]} to {role}")
        machine = self.machines_by_node().get(node_id)
        if accepted and machine is not None:
            machine.role = role
        return accepted

    async def demote(self, node_id: str) -> None:
        """Demote a node, ignoring the result."""
        await self.set_role(node_id, "worker")

    async def remove(self, node_id: str, *, force: bool) -> bool:
        """Remove a node, like `node rm`."""
        return await self.submit(lambda state: RemoveNode(node=node_id, force=force), f"remove {node_id[:6]}")

    async def transfer_leadership(self, machine: SimMachine) -> None:
        """Transfer leadership away from `machine`."""
        log = self.cluster.log_of(machine)
        if log is None:
            return

        async def work() -> str:
            try:
                await log.transfer_leadership(None, timeout=3.0)
            except (RaftError, MembershipError) as error:
                return str(error)
            return ""

        await self.run_on(machine, work(), f"transfer leadership from {machine.name}")

    async def leave(self, machine: SimMachine) -> None:
        """Force the node to leave, regardless of its role."""
        node = machine.program_state["node"]
        state = machine.program_state

        async def work() -> str:
            state["leaving"] = True
            try:
                await node.leave(force=True)
            except ClusterError as error:
                return str(error)
            finally:
                state["leaving"] = False
            return ""

        self._leaving.add(machine.name)
        await self.run_on(machine, work(), f"leave on {machine.name}")
        self._leaving.discard(machine.name)

    async def stop_daemon(self, machine: SimMachine) -> None:
        """Stop the daemon gracefully, as before an upgrade, and keep it down."""
        node = machine.program_state["node"]

        async def work() -> str:
            await node.stop()
            return ""

        machine.auto_restart = False
        await self.run_on(machine, work(), f"stop daemon on {machine.name}")
        machine.kill(reason="stopped gracefully")

    # ------------------------------------------------------------ machines

    def add_machine(self, role: str) -> SimMachine | None:
        """Add a stopped machine that will join as `role`. Return None if the limit is reached."""
        if self.added_machines >= MAX_NEW_MACHINES:
            return None
        self.added_machines += 1
        number = 50 + self.added_machines
        return self._add_machine(f"n{self.added_machines}", f"192.168.2.{number}", role)

    def wipe(self, machine: SimMachine) -> None:
        """Wipe a stopped machine's disk, and randomly its containers too."""
        self.sim.trace.emit(machine.name, "disk wiped")
        machine.storage.wipe()
        machine.snapshot_files.wipe()
        machine.identity = ANONYMOUS_PEER
        machine.disk_corrupted = False
        machine.fatal_error = ""
        if self.rng.random() < 0.5:
            for container in machine.dockerd.all_containers:
                if container.state == "running":
                    machine.dockerd.exit_container(container, 137, quiet=True)
            machine.dockerd.containers.clear()

    # ------------------------------------------------------------ repair

    async def repair_forever(self) -> None:
        """Periodically wipe and restart corrupted machines, remove lost nodes and keep one node active."""
        while True:
            await asyncio.sleep(REPAIR_INTERVAL)
            for machine in self.sim.machines.values():
                if machine.fatal_error:
                    self.wipe(machine)
                    machine.start()
            machines_by_node = self.machines_by_node()
            state = self.cluster.latest_state()
            for node in state.nodes:
                if node.id not in machines_by_node and node.status.state is NodeState.DOWN:
                    await self._remove_lost_node(node)
            if not any(node.view.availability == "active" for node in state.nodes):
                await self._activate(next(iter(state.nodes), None))

    async def _remove_lost_node(self, node: Node) -> None:
        if node.view.role == "manager":
            await self.set_role(node.id, "worker")
        elif not node.manager_address:
            await self.remove(node.id, force=self.rng.random() < 0.5)

    async def _activate(self, node: Node | None) -> None:
        if node is None:
            return

        def build(state: ClusterState) -> AnyCommand | None:
            known = state.nodes.get(node.id)
            if known is None:
                return None
            spec = {**json.loads(known.spec), "Availability": "active"}
            return UpdateNode(node=known.id, version=known.version, spec=json.dumps(spec))

        await self.submit(build, f"activate {node.hostname}")
