"""The view of a simulated cluster that checkers, workloads and faults use instead of the scenario class."""

from __future__ import annotations

from typing import Protocol

from swarmpy.ports import Control, Log
from swarmpy.sim.fakes.environment import Box, Stage
from swarmpy.state.snapshot import Snapshot


class ClusterView(Protocol):
    """Access to the machines and to the managers that run on them."""

    @property
    def stage(self) -> Stage:
        """The simulated machines, network and event loop."""

    def control(self, box: Box) -> Control | None:
        """The machine's control API, or None if it runs no manager."""

    def log_of(self, box: Box) -> Log | None:
        """The machine's Raft log, or None if it runs no manager."""

    def world_of(self, box: Box) -> Snapshot | None:
        """The cluster state that the machine has applied, or None if it runs no manager."""

    def newest_world(self) -> Snapshot:
        """The cluster state after the latest entry that any manager has applied."""
