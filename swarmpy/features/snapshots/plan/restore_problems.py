"""Problems with the volumes of a cluster that was restored from a snapshot."""

from collections.abc import Iterator

from swarmpy.plan.problem_types import MINUTE, Facts, Problem
from swarmpy.plan.volumes.restores import is_restoring, restore_of


def restore_problems(facts: Facts) -> Iterator[Problem]:
    """Yield the volumes that fit no node or whose restore has failed. No task need be waiting for them."""
    for volume in filter(is_restoring, facts.state.restoring_volumes()):
        if error := restore_of(volume).error:
            yield Problem(
                kind="restore",
                subject=volume.id,
                name=volume.name,
                severity="warning",
                label="Not restored",
                detail=error,
                fix="see 'swarmpy snapshot restore --list', or give up with --cancel",
                delay=10 * MINUTE,  # for the other nodes to join
            )
