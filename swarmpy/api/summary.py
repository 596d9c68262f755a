"""Compact rows that describe a cluster, and the rows that changed between two cluster states.

Rows are built field by field, so no environment variable, secret, token or key can appear in one.
"""

from collections.abc import Iterator
from itertools import chain
from typing import Any

from swarmpy.api.render import Json
from swarmpy.api.render_canary import canary_status
from swarmpy.model.kinds import CONFIG, NETWORK, SECRET
from swarmpy.model.labels import NAMESPACE_LABEL, autoscale
from swarmpy.model.lifecycle import TaskState
from swarmpy.model.objects import Network, Node, Service, StoredFile, Task
from swarmpy.plan.cron import runs
from swarmpy.plan.cron.notes import status_line
from swarmpy.plan.nodes.status import was_refused
from swarmpy.plan.orchestrator.modes.registry import mode_of
from swarmpy.plan.orchestrator.slots import is_dirty
from swarmpy.plan.problem_types import Facts, Problem, Status
from swarmpy.plan.problems.nodes import fault, manager_role, shown_status
from swarmpy.plan.problems.registry import find_problems
from swarmpy.plan.problems.services import ServiceHealth, assess
from swarmpy.plan.rules import Rules
from swarmpy.ports import ManagersView
from swarmpy.state.cluster_state import ClusterState
from swarmpy.state.table import changed_ids

TABLES = ("nodes", "services", "tasks", "networks", "secrets", "configs", "problems")
Row = tuple[str, str, Json | None]
"""A table, an ID and the row, which is None if the object is gone."""


class Summary:
    """The rows that one client has. An update costs in proportion to the services that changed."""

    def __init__(self, rules: Rules) -> None:
        self._rules = rules
        self._state = ClusterState()
        self._rows: dict[str, dict[str, Json]] = {table: {} for table in TABLES}
        self._volatile: set[str] = set()
        """Services whose rows can change as time passes, or with other services."""
        self._statuses: dict[str, Status] = {}

    def update(self, now: int, state: ClusterState, managers: ManagersView, wall: int = 0) -> Iterator[Row]:
        """Yield the rows that differ from those yielded before. The iterator must be exhausted.

        `now` is cluster time, and `wall` the wall clock if that differs.
        """
        old = self._state
        self._state = state
        facts = Facts(now, wall or now, state, managers.leader, managers.reachable, self._statuses)
        for table, key, row in chain(self._candidates(now, old, state, managers), self._problems(facts)):
            rows = self._rows[table]
            if rows.get(key) == row:
                continue
            if row is None:
                del rows[key]
            else:
                rows[key] = row
            yield table, key, row

    def _candidates(
        self, now: int, old: ClusterState, new: ClusterState, managers: ManagersView
    ) -> Iterator[Row]:
        nodes = changed_ids(old.nodes, new.nodes)
        for key in nodes | {
            node.id for node in new.nodes if node.manager_address or node.view.availability == "drain"
        }:
            node = new.nodes.get(key)
            yield "nodes", key, _node(new, node, managers) if node else None
        services = changed_ids(old.services, new.services)
        tasks = changed_ids(old.tasks, new.tasks)
        tasks.update(task_id for key in services for task_id in new.task_map_of(key) or ())
        for key in tasks:
            if task := new.tasks.get(key) or old.tasks.get(key):
                services.add(task.service_id)
                is_live = key in new.tasks and task.status.state <= TaskState.RUNNING
                yield "tasks", key, _task(new, task) if is_live else None
        if nodes:
            services.update(service.id for service in new.services if service.view.is_global)
        yield from self._services(now, new, services | self._volatile)
        for key in changed_ids(old.networks, new.networks):
            network = new.networks.get(key)
            yield "networks", key, _network(network) if network and new.is_listed(NETWORK, network) else None
        yield from self._files(old, new)

    def _services(self, now: int, state: ClusterState, keys: set[str]) -> Iterator[Row]:
        for key in keys:
            self._volatile.discard(key)
            if (service := state.services.get(key)) is None:
                self._statuses.pop(key, None)
                yield "services", key, None
                continue
            health = assess(now, state, service)
            self._statuses[key] = health.status
            if health.volatile:
                self._volatile.add(key)
            yield "services", key, _service(state, health)

    def _problems(self, facts: Facts) -> Iterator[Row]:
        rows = {problem.key: problem_row(problem) for problem in find_problems(facts, self._rules)}
        for key in rows.keys() | self._rows["problems"].keys():
            yield "problems", key, rows.get(key)

    def _files(self, old: ClusterState, new: ClusterState) -> Iterator[Row]:
        """Yield all secrets or configs if one has changed, because a new revision hides the one before."""
        kinds: tuple[Any, ...] = (SECRET, CONFIG)
        for kind in kinds:
            if changed_ids(old.table(kind), new.table(kind)):
                listed = {item.id: _file(item) for item in new.listed(kind)}
                for key in listed.keys() | self._rows[kind.table].keys():
                    yield kind.table, key, listed.get(key)


def _node(state: ClusterState, node: Node, managers: ManagersView) -> Json:
    about = node.description
    manager = manager_role(node, managers.leader, managers.reachable)
    return {
        "name": node.hostname,
        "role": node.role.api_name,
        "manager": manager,
        "state": node.status.state.api_name,
        "since": node.status.since,
        "availability": node.view.availability,
        "message": node.status.message,
        "problem": fault(node, manager),
        "status": _status(shown_status(state, node, manager)),
        "address": node.status.address,
        "platform": f"{about.os}/{about.architecture}",
        "nano_cpus": about.nano_cpus,
        "memory_bytes": about.memory_bytes,
        "engine_version": about.engine_version,
        "swarmpy_version": about.swarmpy_version,
        "too_old": was_refused(node),
        "labels": node.view.labels,
    }


def _schedule(service: Service) -> Json | None:
    if service.runs is None:
        return None
    last = runs.find(service, runs.SUCCEEDED, runs.FAILED)
    return {"summary": status_line(service), "error": last.reason if last else ""}


def _status(status: Status) -> Json:
    return {"tone": status.tone, "label": status.label, "detail": status.detail}


def problem_row(problem: Problem) -> Json:
    """Render a problem."""
    fields = ("kind", "name", "severity", "reason", "label", "detail", "fix", "outage", "link", "stack")
    return {field: getattr(problem, field) for field in fields}


def _service(state: ClusterState, health: ServiceHealth) -> Json:
    service = health.service
    counts = health.counts
    held = health.held
    spec = service.view
    tasks = state.tasks_of(service.id)
    update = service.update
    files = spec.task_template.container.files
    mounts = spec.task_template.container.mounts
    return {
        "name": service.name,
        "stack": spec.labels.get(NAMESPACE_LABEL, ""),
        "image": spec.task_template.container.image,
        "mode": spec.mode.api_name,
        "job": not mode_of(service).rolling,
        "schedule": _schedule(service),
        "version": max(item.version for item in (service, *tasks)),
        "updated_at": service.updated_at,
        "total": counts.total,
        "running": counts.running,
        "current": counts.current,
        "completed": counts.completed,
        "finished": health.finished,
        "converged": health.converged,
        "status": _status(health.status),
        "update": update and {"state": update.state, "message": update.message},
        "canary": canary_status(state, service),
        "can_roll_back": service.requested.previous_spec not in ("", service.requested.spec),
        "can_scale": spec.mode.api_name == "replicated" and autoscale.LABEL not in spec.labels,
        "failing": health.failing,
        "pending": health.pending,
        "volume_wait": health.volume_wait,
        "held": held and {"state": held.state, "reason": held.reason, "first_start": service.awaits_start},
        "ports": [[port.published_port, port.target_port, port.protocol] for port in service.ports],
        "networks": {network.target: "" for network in spec.task_template.networks}
        | {vip.network_id: vip.address for vip in service.vips},
        "volumes": sorted({mount.source for mount in mounts if mount.type == "volume" and mount.source}),
        "secrets": sorted({file.name for file in files if file.kind == "secret"}),
        "configs": sorted({file.name for file in files if file.kind == "config"}),
    }


def _task(state: ClusterState, task: Task) -> Json:
    """Render a task that has not stopped. There are many, so fields that are empty are left out."""
    service = state.services.get(task.service_id)
    reserved = task.view.resources.reservations
    row = {
        "name": f"{task.service_name}.{task.slot}" if task.slot else task.service_name,
        "service": task.service_id,
        "node": task.node_id,
        "state": task.status.state.api_name,
        "desired": task.desired.api_name,
        "canary": task.is_canary,
        "outdated": service is not None
        and not task.is_canary
        and is_dirty(service, task, state.nodes.get(task.node_id)),
        "nano_cpus": reserved.nano_cpus,
        "memory_bytes": reserved.memory_bytes,
        "networks": [network.network_id for network in task.networks],
    }
    return {key: value for key, value in row.items() if value}


def _network(network: Network) -> Json:
    spec = network.view
    flags = {
        "ingress": spec.ingress,
        "internal": spec.internal,
        "attachable": spec.attachable,
        "encrypted": spec.encrypted,
    }
    return {
        "name": network.name,
        "stack": spec.labels.get(NAMESPACE_LABEL, ""),
        "subnets": [subnet.subnet for subnet in network.subnets],
        "flags": [name for name, is_set in flags.items() if is_set],
    }


def _file(item: StoredFile) -> Json:
    return {
        "name": item.name,
        "stack": item.view.labels.get(NAMESPACE_LABEL, ""),
        "revision": item.revision,
        "created_at": item.created_at,
    }
