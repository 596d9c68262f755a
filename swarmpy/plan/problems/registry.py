"""The registry of problems. docs/design/problems.md explains how to add one."""

from collections.abc import Iterable

from swarmpy.plan.problem_types import SEVERITIES, Facts, Problem, Source
from swarmpy.plan.problems import (
    certificates,
    nodes,
    paths,
    pauses,
    reboots,
    services,
    sockets,
    traffic,
    volumes,
)
from swarmpy.plan.rules import Rules

PROBLEMS: tuple[Source, ...] = (
    nodes.quorum_problems,
    nodes.node_problems,
    nodes.condition_problems,
    nodes.flapping_problems,
    reboots.reboot_problems,
    paths.path_problems,
    services.service_problems,
    services.job_problems,
    services.canary_problems,
    services.rollback_problems,
    sockets.refusal_problems,
    traffic.error_problems,
    certificates.identity_problems,
    volumes.left_volume_problems,
    volumes.renamed_copies,
    volumes.failing_moves,
    volumes.foreign_writers,
    volumes.unmounted_databases,
    pauses.pause_problems,
)
"""The core's sources of problems. Features add theirs through `Rules.problems`."""


def find_problems(facts: Facts, rules: Rules, *, superseded: bool = False) -> list[Problem]:
    """Return the current problems, worst first. `superseded` includes events that no longer matter."""
    found = (problem for source in (*PROBLEMS, *rules.problems) for problem in source(facts))
    return worst_first(problem for problem in found if superseded or not problem.superseded)


def worst_first(problems: Iterable[Problem]) -> list[Problem]:
    """Sort by severity, then causes before their effects, then by name."""
    causes = ("quorum", "node")
    return sorted(
        problems,
        key=lambda item: (SEVERITIES.index(item.severity), item.kind not in causes, item.name, item.key),
    )
