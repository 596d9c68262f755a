"""The parts of the overview as JSON. What is not known is null."""

from collections.abc import Mapping, Sequence
from dataclasses import asdict

from swarmpy.api.render import Json, timestamp
from swarmpy.api.summary import problem_row
from swarmpy.features.routes.api.render import routes
from swarmpy.features.snapshots.plan.schedule import settings_of
from swarmpy.features.snapshots.plan.status import last_complete, latest
from swarmpy.features.snapshots.plan.store_problems import is_password_at_risk
from swarmpy.features.stacks.api.releases import last_return
from swarmpy.features.status.plan.findings import Finding, is_selected, parent_of, verdict
from swarmpy.plan.lookup.routes import cluster_routes
from swarmpy.plan.problem_types import Facts
from swarmpy.plan.problems.nodes import majority, manager_role, managers_of, shown_status
from swarmpy.plan.releases import history
from swarmpy.state.cluster_state import ClusterState


def report(findings: Sequence[Finding], cluster: Json | None = None) -> Json:
    """Render the whole reply."""
    return {"verdict": verdict(findings), "problems": list(map(_finding, findings)), "cluster": cluster}


def _finding(finding: Finding) -> Json:
    at = finding.problem.occurred_at
    return problem_row(finding.problem) | {
        "category": finding.category,
        "occurred_at": timestamp(at) if at else None,
        "next": asdict(finding.step),
    }


def nodes(facts: Facts, silent: Mapping[str, str]) -> list[Json]:
    """Render the nodes, by name."""
    rows = []
    for node in sorted(facts.state.nodes, key=lambda node: node.hostname):
        role = manager_role(node, facts.leader, facts.reachable)
        status = "silent" if node.id in silent else shown_status(facts.state, node, role).label.lower()
        rows.append({"name": node.hostname, "role": node.role.api_name, "status": status})
    return rows


def quorum(managers: int, reachable: int, leader: str | None) -> Json:
    """Render the numbers of managers, and the leader's name."""
    return {"managers": managers, "reachable": reachable, "needed": majority(managers), "leader": leader}


def current_quorum(facts: Facts) -> Json:
    """Render the quorum as the leader sees it."""
    state = facts.state
    roles = [manager_role(node, facts.leader, facts.reachable) for node in managers_of(state)]
    leader = state.nodes.get(facts.leader or "")
    return quorum(len(roles), len(roles) - roles.count("unreachable"), leader.hostname if leader else None)


def services(facts: Facts, stack: str) -> list[Json]:
    """Render the services of one stack, or of all that are no previews."""
    rows = []
    for service in sorted(facts.state.services, key=lambda service: service.name):
        own = history.stack_of(service)
        is_listed = own == stack if stack else not parent_of(facts.state, own)
        if is_listed:
            status = facts.statuses[service.id]
            is_up = any(task.is_healthy for task in (facts.state.task_map_of(service.id) or {}).values())
            rows.append(
                {"name": service.name, "stack": own, "up": is_up, "tone": status.tone, "label": status.label}
            )
    return rows


def stack_names(state: ClusterState) -> set[str]:
    """Return the stacks that have services, follow a repository or are being deployed."""
    deploying = (release.stack for release in history.running(state))
    followed = (follow.id for follow in state.follows if follow.branch)
    return {*map(history.stack_of, state.services), *followed, *deploying} - {""}


def stacks(wall: int, state: ClusterState, selected: str) -> list[Json]:
    """Render the stacks, each with its latest release."""
    return [
        {
            "name": name,
            "preview_of": parent_of(state, name),
            "clone_of": state.clones[name].source if name in state.clones else "",
            "release": _release(state, name),
            "last_return": last_return(wall, state, name),
        }
        for name in sorted(stack_names(state))
        if is_selected(state, name, selected)
    ]


def _release(state: ClusterState, stack: str) -> Json | None:
    release = history.latest(state, stack)
    if release is None:
        return None
    return {
        "number": release.number,
        "state": release.state,
        "commit": release.commit,
        "dirty": release.dirty,
        "restores": release.restores,
        "created_at": timestamp(release.created_at),
    }


def sites(wall: int, state: ClusterState, selected: str, requests: Mapping[str, Json] | None) -> list[Json]:
    """Render the routes. `requests` has the last hour's counts by service name, if they are known."""
    rows = []
    for (service, route), row in zip(cluster_routes(state), routes(wall, state), strict=True):
        stack = history.stack_of(service)
        if is_selected(state, stack, selected):
            counts = (requests or {}).get(service.name)
            rows.append(row | {"stack": stack, "maintenance": route.maintenance, "last_hour": counts})
    return rows


def snapshot(state: ClusterState) -> Json:
    """Render when the last complete snapshot began."""
    last = last_complete(state)
    settings = settings_of(state)
    return {
        "configured": settings is not None,
        "first_is_pending": bool(
            settings and settings.schedule and not (settings.suspended or latest(state))
        ),
        "password_at_risk": is_password_at_risk(state),
        "last_complete_at": timestamp(last.started_at) if last else None,
    }
