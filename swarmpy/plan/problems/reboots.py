"""The problem of a node that `swarmpy node reboot` has taken out of service and not returned."""

from collections.abc import Iterator

from swarmpy.model import kinds
from swarmpy.model.labels import reboot
from swarmpy.model.lifecycle import NodeState
from swarmpy.plan.nodes.status import planned_reboot
from swarmpy.plan.problem_types import MINUTE, Facts, Problem

RERUN_TIME = 2 * MINUTE
"""Whoever has interrupted the command gets this long to repeat it before anybody is notified."""


def reboot_problems(facts: Facts) -> Iterator[Problem]:
    """Yield the nodes that wait for a command that has ended. One that is not ready is a problem anyway."""
    for node in facts.state.nodes:
        planned = planned_reboot(node)
        if planned is None or not planned.restore or node.view.availability == "active":
            continue
        if node.status.state != NodeState.READY or _is_command_running(facts):
            continue
        restore = f"--availability {planned.restore} --label-rm {reboot.LABEL}"
        yield Problem(
            kind="reboot",
            subject=node.id,
            name=node.hostname,
            severity="warning",
            label="Reboot interrupted",
            detail="'swarmpy node reboot' has ended and left it paused, so it gets no tasks",
            fix=f"repeat that command, or run 'swarmpy node update {restore} {node.hostname}'",
            link=f"nodes/{node.id}",
            delay=RERUN_TIME,
        )


def _is_command_running(facts: Facts) -> bool:
    lease = facts.state.named(kinds.CONFIG, reboot.LEASE_CONFIG)
    try:
        return lease is not None and facts.now < int(lease.view.labels.get(reboot.LEASE_EXPIRY, ""))
    except ValueError:
        return False
