"""The note that an operator has paused repairs."""

from collections.abc import Iterator
from datetime import UTC, datetime

from swarmpy.model.specs import SECOND
from swarmpy.plan.problem_types import Facts, Problem


def pause_problems(facts: Facts) -> Iterator[Problem]:
    """Yield a note for as long as the pause lasts."""
    cluster = facts.state.cluster
    if cluster is not None and cluster.repairs_paused_until:
        until = datetime.fromtimestamp(cluster.repairs_paused_until // SECOND, UTC)
        yield Problem(
            kind="repair-pause",
            subject="cluster",
            name="Cluster",
            severity="note",
            label="Repairs paused",
            detail=f"no repair stops or moves a running task until {until:%Y-%m-%d %H:%M:%S} UTC",
            fix="to end that now, run 'swarmpy swarm update --pause-repairs off'",
            link="nodes",
        )
