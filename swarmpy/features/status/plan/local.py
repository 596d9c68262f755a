"""The findings of a node that cannot read the cluster's current state."""

from collections.abc import Mapping, Sequence
from dataclasses import replace

from swarmpy.features.status.plan.findings import Category, Finding
from swarmpy.features.status.plan.next_steps import DAEMON_LOG, Step
from swarmpy.plan.problem_types import Problem
from swarmpy.plan.problems.nodes import majority
from swarmpy.plan.problems.risks import of_cluster

_OWN_LOG = replace(DAEMON_LOG, node="")


def _finding(category: Category, label: str, detail: str, step: Step, fix: str = "") -> Finding:
    problem = Problem(
        kind="node" if category == "open" else "unchecked",
        subject="local",
        name="This node",
        severity="critical" if category == "open" else "warning",
        label=label,
        detail=detail,
        fix=fix,
    )
    return Finding(problem, category, step)


def failure(error: str) -> Finding:
    """Report the error that keeps this node from working."""
    return _finding("open", "Not working", error, _OWN_LOG)


def no_cluster() -> Finding:
    """Report a machine that has neither created a cluster nor joined one."""
    detail = "create one here, or add this machine to yours with 'swarmpy node add' on a manager"
    return _finding("unknown", "Not in a cluster", detail, Step("swarmpy init"))


def locked() -> Finding:
    """Report a manager that waits for its unlock key."""
    detail = "until it has the unlock key, it cannot read the cluster's state or count towards the quorum"
    return _finding("open", "Locked", detail, Step("swarmpy swarm unlock"))


def starting() -> Finding:
    """Report a node that is joining, or whose manager is starting."""
    return _finding("unknown", "Starting", "it is still connecting to the cluster", _OWN_LOG)


def worker(managers: Sequence[str], *, connected: bool) -> Finding:
    """Send the user of a worker to one of the `managers` (HOST:PORT)."""
    hosts = [address.rpartition(":")[0] for address in managers]
    step = Step("swarmpy status", hosts[0] if hosts else "a manager")
    detail = f"only the managers know how the cluster is doing: {', '.join(hosts) or 'none is known'}"
    if connected:
        return _finding("unknown", "A worker, connected to the leader", detail, step)
    return _finding("open", "A worker without contact to a leader", detail, step)


def no_leader(error: str, managers: int, absent: Mapping[str, str]) -> Finding:
    """Report that a read has failed. `absent` says by name why managers did not answer this one."""
    fix = "an election takes a few seconds; if this lasts, try another manager"
    step = _OWN_LOG
    label = "No leader"
    if absent and managers - len(absent) < majority(managers):
        label = "No quorum"
        step = replace(DAEMON_LOG, node=min(absent))
        fix = (
            "start, unlock or reconnect those managers; containers keep running meanwhile. If only this one "
            "is cut off, 'swarmpy status' works on another"
        )
    detail = "; ".join(f"{name}: {reason}" for name, reason in sorted(absent.items()))
    problem = of_cluster("lost-quorum", "critical", label, "; ".join(filter(None, (error, detail))), fix)
    return Finding(problem, "open", step)
