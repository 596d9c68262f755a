"""The interface between the cluster scenario and its invariant checkers.

The scenario calls its checkers in a fixed order, and the first violation ends the run. Raft's own invariants
are checked after every event loop callback instead, in both scenarios (raft.py).
"""

from collections.abc import Iterable, Sequence
from dataclasses import dataclass

from swarmpy.state.changes import Change
from swarmpy.state.cluster_state import ClusterState

CheckFailure = tuple[str, str]
"""A violated invariant: (rule name, error message)."""


@dataclass(frozen=True, slots=True)
class Transition:
    """One committed batch. `machine` is the name of the manager that applied it first."""

    machine: str
    old: ClusterState
    new: ClusterState
    changes: Sequence[Change]


class Checker:
    """Base class of checkers. Every hook does nothing unless overridden."""

    def start(self) -> None:
        """Schedule periodic checks. Called once, when the cluster has formed."""

    def check_transition(self, transition: Transition) -> Iterable[CheckFailure]:
        """Check safety. Called once for each batch that changes the cluster state, in log order."""
        return ()

    def check_converged(self, state: ClusterState, exempt: frozenset[str]) -> Iterable[CheckFailure]:
        """Check convergence. Polled with the leader's state after the last fault, until no checker reports
        anything or the scenario times out.

        `exempt` holds the IDs of services that cannot converge for lack of addresses or node resources.
        """
        return ()
