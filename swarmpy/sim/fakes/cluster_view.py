"""The view of a simulated cluster that checkers, workloads and faults use instead of the scenario class."""

from typing import Protocol

from swarmpy.ports import ControlPlane, ReplicatedLog
from swarmpy.sim.fakes.environment import SimMachine, Simulation
from swarmpy.state.cluster_state import ClusterState


class ClusterView(Protocol):
    """Access to the machines and to the managers that run on them."""

    @property
    def sim(self) -> Simulation:
        """The simulated machines, network and event loop."""

    def control(self, machine: SimMachine) -> ControlPlane | None:
        """Return the machine's control API, or None if it runs no manager."""

    def log_of(self, machine: SimMachine) -> ReplicatedLog | None:
        """Return the machine's Raft log, or None if it runs no manager."""

    def state_of(self, machine: SimMachine) -> ClusterState | None:
        """Return the cluster state that the machine has applied, or None if it runs no manager."""

    def latest_state(self) -> ClusterState:
        """Return the cluster state after the latest entry that any manager has applied."""
