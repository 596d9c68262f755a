"""Which problems the overview lists, which of them count, and its verdict."""

from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from typing import Literal

from swarmpy.features.status.plan.next_steps import Step, next_step
from swarmpy.model.objects import Node, Service
from swarmpy.plan import levels
from swarmpy.plan.cluster import upgrade
from swarmpy.plan.diagnostics.outages import outage_of
from swarmpy.plan.problem_types import Facts, Problem, Severity
from swarmpy.plan.problems.registry import worst_first
from swarmpy.plan.problems.risks import of_cluster
from swarmpy.plan.releases.history import stack_of
from swarmpy.plan.volumes.waits import listed
from swarmpy.state.cluster_state import ClusterState

Category = Literal["open", "unknown", "event", "preview", "note"]
"""`open`: it lasts. `unknown`: something could not be checked. The others do not affect the verdict."""
CATEGORIES: tuple[Category, ...] = ("open", "unknown", "event", "preview", "note")
Verdict = Literal["ok", "problems", "unknown"]


@dataclass(frozen=True, slots=True)
class Finding:
    """A problem as the overview lists it."""

    problem: Problem
    category: Category
    step: Step


def verdict(findings: Iterable[Finding]) -> Verdict:
    """Return `ok` only if nothing is wrong, and nothing is unknown."""
    categories = {finding.category for finding in findings}
    if "open" in categories:
        return "problems"
    return "unknown" if "unknown" in categories else "ok"


def select(state: ClusterState, problems: Iterable[Problem], stack: str) -> list[Finding]:
    """Return the findings for one stack or, without `stack`, for the cluster. The worst come first."""
    found = [
        Finding(problem, _category(state, problem, stack), next_step(state, problem))
        for problem in worst_first(problems)
        if concerns(state, problem, stack)
    ]
    return sorted(found, key=lambda one: (CATEGORIES.index(one.category), -one.problem.occurred_at))


def parent_of(state: ClusterState, stack: str) -> str:
    """Return the stack of which this one is a preview, or ""."""
    follow = state.follows.get(stack)
    return follow.parent if follow else ""


def is_selected(state: ClusterState, stack: str, selected: str) -> bool:
    """Return whether `stack` is the `selected` one or its preview. Without a selection, every stack is."""
    return not selected or selected in (stack, parent_of(state, stack))


def concerns(state: ClusterState, problem: Problem, stack: str) -> bool:
    """Return whether the problem is the stack's own, or one of the cluster that the stack runs on."""
    if _has_owner(problem):
        return is_selected(state, problem.stack, stack) or problem.name in _volumes_of(state, stack)
    return True


def concerns_service(problem: Problem, service: Service) -> bool:
    """Return the same for a service outside any stack."""
    volumes = {mount.source for mount in service.view.task_template.container.mounts}
    return not _has_owner(problem) or problem.link == f"services/{service.id}" or problem.name in volumes


def _has_owner(problem: Problem) -> bool:
    is_owned = problem.link.startswith("services/") or problem.kind.startswith("volume-")
    return bool(problem.stack) or is_owned or problem.kind == "user"


def _volumes_of(state: ClusterState, stack: str) -> set[str]:
    """Return the volumes that the stack mounts, which include external ones."""
    own = (service for service in state.services if stack_of(service) == stack)
    return {mount.source for service in own for mount in service.view.task_template.container.mounts}


def _category(state: ClusterState, problem: Problem, stack: str) -> Category:
    if problem.stack != stack and parent_of(state, problem.stack):
        return "preview"
    if problem.occurred_at:
        return "event"
    if problem.severity == "note":
        return "note"
    return "unknown" if problem.kind == "unchecked" else "open"


def unserved_sites(facts: Facts, known: Sequence[Problem]) -> Iterator[Problem]:
    """Yield the sites that are down while their service is only starting, which is not yet its problem."""
    reported = {problem.link for problem in known if problem.outage and not problem.occurred_at}
    for service in facts.state.services:
        link = f"services/{service.id}"
        is_wanted = service.view.is_global or service.view.replicas
        if is_wanted and link not in reported and (outage := outage_of(facts.state, service)):
            status = facts.statuses[service.id]
            yield Problem(
                kind="unserved",
                subject=service.id,
                name=service.name,
                severity="critical",
                label=status.label,
                detail=status.detail,
                outage=outage.summary,
                fix="",
                link=link,
                stack=stack_of(service),
            )


def incomplete_upgrade(now: int, state: ClusterState) -> Iterator[Problem]:
    """Yield a problem while some nodes keep the cluster from using this version."""
    if levels.gate_is_open(state):
        return
    # A node without an Engine version is still joining.
    if names := [
        node.hostname for node in upgrade.waiting_for(now, state) if node.description.engine_version
    ]:
        detail = f"the defaults and features of {levels.VERSION} wait for {listed(sorted(names))}"
        fix = "run 'swarmpy node upgrade --all'"
        yield of_cluster("upgrade", "warning", "Upgrade incomplete", detail, fix)


def probe_problems(
    state: ClusterState, silent: Mapping[str, str], proxies: Mapping[str, str]
) -> Iterator[Problem]:
    """Yield the nodes that are ready but `silent`, and those whose proxy fails. Both have reasons by ID."""
    for key, reason in silent.items():
        yield _of_node(state.nodes[key], "unchecked", "warning", "Not responding", reason)
    for key, reason in proxies.items():
        yield _of_node(state.nodes[key], "proxy", "critical", "Cannot serve its routes", reason)


def _of_node(node: Node, kind: str, severity: Severity, label: str, detail: str) -> Problem:
    return Problem(
        kind=kind,
        subject=node.id,
        name=node.hostname,
        severity=severity,
        label=label,
        detail=detail,
        fix="",
        link=f"nodes/{node.id}",
    )
