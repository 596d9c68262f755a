"""Findings from what the nodes say about their hosts: clock skew, and their own `swarmpy doctor`."""

from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field
from statistics import median_low

from swarmpy.model.specs import SECOND
from swarmpy.model.streams.doctor import HostFinding
from swarmpy.plan.problem_types import MINUTE, Problem, Severity
from swarmpy.plan.volumes.waits import listed
from swarmpy.state.cluster_state import ClusterState

MAX_SKEW, CRITICAL_SKEW = 2 * SECOND, 5 * MINUTE
CLUSTER_CHECKS = frozenset({"ingress", "quorum"})
"""The checks of a manager's `doctor` that the cluster's report makes itself."""


@dataclass(frozen=True, slots=True)
class Offset:
    """A node's clock minus the manager's, give or take `error`, in ns."""

    value: int
    error: int


@dataclass(slots=True)
class Answers:
    """What the nodes have said, by node ID."""

    offsets: dict[str, Offset] = field(default_factory=dict)
    findings: dict[str, tuple[HostFinding, ...]] = field(default_factory=dict)
    failures: dict[str, str] = field(default_factory=dict)
    """Why a node has no findings."""


def host_problems(state: ClusterState, answers: Answers) -> Iterator[Problem]:
    """Yield the findings, each once with all nodes that have it, and the nodes that were not checked."""
    yield from _skew(state, answers.offsets)
    nodes: dict[HostFinding, list[str]] = {}
    for key, findings in answers.findings.items():
        for finding in findings:
            if finding.status != "ok" and finding.check not in CLUSTER_CHECKS:
                nodes.setdefault(finding, []).append(key)
    for number, (finding, keys) in enumerate(sorted(nodes.items())):
        yield Problem(
            kind="host",
            subject=str(number),
            name=listed(state.nodes[key].hostname for key in keys),
            severity=_severity(finding),
            label=f"Host check: {finding.check}",
            detail=finding.message,
            fix=finding.fix,
            link="nodes" if keys[1:] else f"nodes/{keys[0]}",
        )
    for key, reason in answers.failures.items():
        yield Problem(
            kind="unchecked",
            subject=key,
            name=state.nodes[key].hostname,
            severity="warning",
            label="Host not checked",
            detail=reason,
            fix="run 'swarmpy doctor' on it",
            link=f"nodes/{key}",
        )


def _severity(finding: HostFinding) -> Severity:
    if finding.status == "error":
        return "critical"
    return "note" if finding.check in ("reboot", "updates") else "warning"


def _skew(state: ClusterState, offsets: Mapping[str, Offset]) -> Iterator[Problem]:
    """Compare with the median clock, so that the wrong one is named even if it is this manager's."""
    if not offsets:
        return
    middle = median_low(offset.value for offset in offsets.values())
    middle_error = min(offset.error for offset in offsets.values() if offset.value == middle)
    for key, offset in offsets.items():
        skew = offset.value - middle
        side = "ahead of" if skew > 0 else "behind"
        if abs(skew) - offset.error - middle_error > MAX_SKEW:
            yield Problem(
                kind="clock",
                subject=key,
                name=state.nodes[key].hostname,
                severity="critical" if abs(skew) >= CRITICAL_SKEW else "warning",
                label="Clock skew",
                detail=f"its clock is {abs(skew) / SECOND:.1f} s {side} the others",
                fix="synchronize all nodes' clocks with systemd-timesyncd or chrony",
                link=f"nodes/{key}",
            )
