"""A Compose project that runs under a new stack's name, and what a deployment does about it."""

from collections.abc import Mapping

from swarmpy.features.stacks.plan.deploy import Stack, StackError, Step
from swarmpy.features.stacks.plan.deploy.model import Survey
from swarmpy.model.errors import FailedPrecondition
from swarmpy.model.objects import Node, Takeover
from swarmpy.plan.declaration import AdmitStep
from swarmpy.plan.releases import history
from swarmpy.state.cluster_state import ClusterState


def project_nodes(state: ClusterState, stack: str) -> list[Node]:
    """Return the nodes on which a Compose project of a new stack's name runs, by their last reports."""
    nodes = [
        node
        for node in state.nodes
        if any(one.project == stack.lower() for one in node.description.foreign_writers)
    ]
    return [] if nodes and history.service_names(state, stack) else nodes


class Predecessor:
    """Refuses a stack while such a project runs. The subclass in features/takeover replaces the project."""

    node_id = ""
    """The node of the project that is replaced, if one is."""
    networks: frozenset[str] = frozenset()
    """The names of the Engine's networks that will have been removed when the stack starts."""

    def check(self, state: ClusterState, stack: str) -> None:
        """Raise StackError if the project prevents the deployment.

        This runs before all other checks, because the project affects their results.
        """
        for node in project_nodes(state, stack):
            message = (
                f"the Compose project {stack.lower()} runs on node {node.hostname}. To move it into the "
                "cluster with its data, an admin adds --take-over, and with --plan first sees what that does"
            )
            raise StackError("stack", stack, FailedPrecondition(message))

    def without(self, state: ClusterState) -> ClusterState:
        """Return the state on which to plan, as it will be once the project has stopped."""
        return state

    def other_networks(self, holders: Mapping[str, set[str]]) -> dict[str, set[str]]:
        """Return `Obstacles.local_networks` without the project's own."""
        return {name: ids - {self.node_id} if name in self.networks else ids for name, ids in holders.items()}

    def surveyed(self, survey: Survey) -> Survey:
        """Return the survey with what the project tells about its bind sources."""
        return survey

    def adapted(self, _state: ClusterState, stack: Stack) -> Stack:
        """Return the stack with what it keeps of the project. Raises StackError."""
        return stack

    def review(
        self, _state: ClusterState, _stack: Stack, steps: list[Step], _admit: AdmitStep
    ) -> tuple[list[Step], Takeover | None]:
        """Return the steps to report, and what must precede their release. Raises StackError."""
        return steps, None
