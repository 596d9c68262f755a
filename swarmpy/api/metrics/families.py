"""The Prometheus metrics, computed for each scrape. docs/reference/metrics.md lists them.

Sums over all targets count nothing twice: only the leader reports gauges of the cluster state, and a manager
counts only what it did as the leader. Labels name nodes and services, but never tasks or errors.
"""

import platform
import time
from collections import Counter
from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from itertools import accumulate

from cryptography import x509
from prometheus_client import CollectorRegistry, ProcessCollector, generate_latest
from prometheus_client.core import CounterMetricFamily, GaugeMetricFamily, HistogramMetricFamily, Metric
from prometheus_client.registry import Collector

from swarmpy import __version__
from swarmpy.api.render import service_status
from swarmpy.model.labels import NAMESPACE_LABEL
from swarmpy.model.lifecycle import NodeState, TaskState
from swarmpy.model.objects import Node, Service, User
from swarmpy.model.specs import SECOND
from swarmpy.model.streams.disks import NodeUsage
from swarmpy.model.streams.traffic import LATENCY_BOUNDS_MS, STATUS_CLASSES, Versions
from swarmpy.plan.cron import runs
from swarmpy.ports import NodeView, RaftRole
from swarmpy.ports.metrics import DURATION_BOUNDS, Durations, ManagerMetrics, NodeMetrics, ServiceMetrics
from swarmpy.state.cluster_state import ClusterState
lazy from swarmpy.plan.access.view import Visibility
lazy from swarmpy.plan.rules import RulesSource, Samples


def render(
    view: NodeView, metrics: NodeMetrics | None, requests: Mapping[str, Versions], rules: RulesSource
) -> bytes:
    """Return the node's metrics in Prometheus's text format."""
    registry = CollectorRegistry()
    registry.register(_NodeCollector(view, metrics, requests, rules))
    ProcessCollector(registry=registry)
    return generate_latest(registry)


def render_stacks(
    view: NodeView,
    metrics: NodeMetrics | None,
    requests: Mapping[str, Versions],
    rules: RulesSource,
    user: User,
) -> bytes:
    """Return only the series whose labels name one of the user's services, or a host that they serve."""
    manager = metrics.manager if metrics else None
    services = Visibility(manager.state, user).services if manager else []
    names = {service.name for service in services}
    hosts = {route.host for service in services for route in service.view.routes}
    registry = CollectorRegistry()
    registry.register(_FilteredCollector(_NodeCollector(view, metrics, requests, rules), names, hosts))
    return generate_latest(registry)


@dataclass(eq=False)
class _FilteredCollector(Collector):
    source: Collector
    services: set[str]
    hosts: set[str]

    def collect(self) -> Iterator[Metric]:
        for family in self.source.collect():
            family.samples = [sample for sample in family.samples if self._shows(sample.labels)]
            if family.samples:
                yield family

    def _shows(self, labels: Mapping[str, str]) -> bool:
        return labels["service"] in self.services if "service" in labels else labels.get("host") in self.hosts


@dataclass(eq=False)
class _NodeCollector(Collector):
    view: NodeView
    metrics: NodeMetrics | None
    requests: Mapping[str, Versions]
    rules: RulesSource

    def collect(self) -> Iterator[Metric]:
        yield from _daemon(self.view)
        if self.metrics is None:
            return
        yield from _agent(self.metrics)
        yield from _requests(self.requests)
        yield from _service_usage(self.metrics.services)
        if self.metrics.usage is not None:
            yield from _host(self.metrics.usage)
        if (manager := self.metrics.manager) is None:
            return
        yield from _raft(manager)
        yield from _leader_counters(manager)
        if manager.leading:
            yield from _cluster(manager.state)
            yield from _nodes(manager.state)
            yield from _services(manager.state)
            for gauges in self.rules().gauges:
                yield from (_gauge(*gauge) for gauge in gauges(time.time_ns(), manager.state))


def _daemon(view: NodeView) -> Iterator[Metric]:
    build = {"version": __version__, "python_version": platform.python_version()}
    yield _gauge("build_info", "The versions of the daemon and its Python.", [(build, 1)])
    yield _gauge("daemon_healthy", "Whether it is in a cluster and has no error.", view.state == "active")
    yield _gauge("daemon_locked", "Whether this manager waits for its unlock key.", view.state == "locked")
    if view.node_id:
        role = "manager" if view.is_manager else "worker"
        member = {"node_id": view.node_id, "cluster_id": view.cluster_id, "role": role}
        yield _gauge("daemon_info", "The node's place in its cluster.", [(member, 1)])
    if view.certificate_validity is not None:
        start, end = (instant / SECOND for instant in view.certificate_validity)
        yield _gauge("certificate_start_timestamp_seconds", "When the node certificate became valid.", start)
        yield _gauge("certificate_expiry_timestamp_seconds", "When the node certificate expires.", end)


def _agent(metrics: NodeMetrics) -> Iterator[Metric]:
    yield _gauge("agent_connected", "Whether the agent has a session with the leader.", metrics.connected)
    yield _gauge(
        "network_unreachable_peers", "Nodes that do not answer overlay probes.", metrics.unreachable_peers
    )
    yield _counter(
        "network_drift_repairs", "Repairs of externally modified kernel network state.", metrics.drift_repairs
    )


def _requests(totals: Mapping[str, Versions]) -> Iterator[Metric]:
    """Report this node's proxy. The histogram has no sum, because HAProxy 2.6 cannot add up durations."""
    rows = [
        ({"service": name, "version": version}, counts)
        for name, versions in sorted(totals.items())
        for version, counts in (("stable", versions.stable), ("canary", versions.canary))
        if version == "stable" or counts.requests
    ]
    responses = (
        (labels | {"code": code}, count)
        for labels, counts in rows
        for code, count in zip(STATUS_CLASSES, counts.responses, strict=True)
    )
    yield _counter("service_requests", "Requests through routes, by the class of their status.", responses)
    name = "swarmpy_service_request_duration_seconds"
    durations = HistogramMetricFamily(name, "Time until a task's response headers arrived.")
    bounds = [*(str(bound / 1000) for bound in LATENCY_BOUNDS_MS), "+Inf"]
    for labels, counts in rows:
        for bound, count in zip(bounds, accumulate(counts.latency), strict=True):
            durations.add_sample(f"{name}_bucket", labels | {"le": bound}, count)
        durations.add_sample(f"{name}_count", labels, sum(counts.latency))
    yield durations


def _service_usage(services: tuple[ServiceMetrics, ...]) -> Iterator[Metric]:
    """Report what the tasks on this node use."""
    rows = [({"service": one.name, "stack": one.stack}, one) for one in services]
    uses = [(labels, one.use) for labels, one in rows if one.use is not None]
    cores = ((labels, use.cpu / 1e6) for labels, use in uses)
    memory = ((labels, use.memory) for labels, use in uses)
    ratios = ((labels, use.memory_peak / use.memory_limit) for labels, use in uses if use.memory_limit)
    volumes = ((labels, use.disk) for labels, use in uses if use.disk)
    kills = ((labels, one.memory_kills) for labels, one in rows)
    yield _gauge("service_cpu_usage_cores", "The CPU cores that the tasks on this node use.", cores)
    yield _gauge("service_memory_used_bytes", "The memory that the tasks on this node use.", memory)
    yield _gauge("service_memory_limit_ratio", "The share of its limit that the largest task uses.", ratios)
    yield _gauge(
        "service_volume_used_bytes", "The size of the local volumes that the tasks write to.", volumes
    )
    yield _counter("service_oom_kills", "Processes killed for lack of memory.", kills)


def _host(usage: NodeUsage) -> Iterator[Metric]:
    yield _gauge("host_cpu_usage_ratio", "The share of all CPUs that is in use.", usage.cpu_percent / 100)
    yield _gauge("host_memory_used_bytes", "Memory that is not available.", usage.memory_used_bytes)
    yield _gauge("host_memory_total_bytes", "The host's memory.", usage.memory_total_bytes)
    disks = [({"owner": disk.owner, "path": disk.path}, disk) for disk in usage.disks]
    for field in ("used_bytes", "free_bytes", "used_inodes", "free_inodes"):
        text = f"The {field.replace('_', ' ')} of the directory's file system."
        yield _gauge(f"disk_{field}", text, ((labels, getattr(disk, field)) for labels, disk in disks))


def _raft(manager: ManagerMetrics) -> Iterator[Metric]:
    raft = manager.raft
    voters = {member.id for member in raft.members if member.voter}
    yield _gauge("raft_has_leader", "Whether this manager knows a leader.", raft.leader is not None)
    yield _gauge("raft_is_leader", "Whether this manager is the leader.", raft.role is RaftRole.LEADER)
    yield _gauge("raft_term", "The current Raft term.", raft.term)
    yield _gauge("raft_commit_index", "The last log index known to be committed.", raft.commit_index)
    yield _gauge("raft_applied_index", "The last log index applied to the state.", raft.applied_index)
    if manager.leading:
        reachable = voters & {*raft.reachable, raft.leader}
        yield _gauge("raft_voters", "Voting managers.", len(voters))
        yield _gauge("raft_reachable_voters", "Voting managers in contact with the leader.", len(reachable))


def _leader_counters(manager: ManagerMetrics) -> Iterator[Metric]:
    counters = manager.counters
    yield _counter("raft_leader_terms", "Times that this manager became the leader.", counters.terms)
    yield _histogram("raft_commit_duration_seconds", "Time to commit and apply an entry.", counters.commit)
    yield _histogram("scheduler_pass_duration_seconds", "Time for one planning pass.", counters.planning)
    yield _counter("scheduler_assignments", "Tasks assigned to a node.", counters.assignments)
    yield _counter("join_token_refusals", "Joins refused because of their token.", counters.refused_tokens)
    # Followers report zeros, so that a new leader's first failures are an increase of an existing series.
    services = [(service.id, _service_labels(service)) for service in manager.state.services]
    failures = ((labels, counters.failures[key]) for key, labels in services)
    restarts = ((labels, counters.restarts[key]) for key, labels in services)
    yield _counter("service_task_failures", "Tasks that failed or were rejected.", failures)
    yield _counter("service_task_restarts", "Tasks created to replace one that exited.", restarts)


def _cluster(state: ClusterState) -> Iterator[Metric]:
    states = Counter(task.status.state for task in state.tasks.rows.values())
    pending = sum(task.desired <= TaskState.RUNNING for task in state.unassigned_tasks())
    by_state = (({"state": one.api_name}, states[one]) for one in TaskState if one is not TaskState.REMOVE)
    yield _gauge("tasks", "Tasks by state, including the task history.", by_state)
    yield _gauge("scheduler_pending_tasks", "Tasks that wait for a node or an address.", pending)
    if state.cluster is not None and state.cluster.root_cert:
        roots = x509.load_pem_x509_certificates(state.cluster.root_cert.encode())
        expiry = min(root.not_valid_after_utc for root in roots).timestamp()
        yield _gauge("ca_expiry_timestamp_seconds", "When the cluster's root certificate expires.", expiry)


def _nodes(state: ClusterState) -> Iterator[Metric]:
    nodes = [({"node": node.hostname, "node_id": node.id}, node) for node in state.nodes]
    states = Counter(node.status.state for node in state.nodes)
    yield _gauge("nodes", "Nodes by state.", (({"state": one.api_name}, states[one]) for one in NodeState))
    yield _gauge(
        "node_info", "A node's settings and versions.", ((key | _node_info(node), 1) for key, node in nodes)
    )
    yield _gauge(
        "node_ready",
        "Whether the node's state is ready.",
        ((key, node.status.state is NodeState.READY) for key, node in nodes),
    )
    yield _gauge(
        "node_problem",
        "Whether the node reports that it cannot start tasks.",
        ((key, bool(node.description.problem)) for key, node in nodes),
    )
    yield _gauge(
        "node_disk_pressure",
        "1 if a disk of the node is filling up, 2 if it is nearly full.",
        ((key, _disk_pressure(node)) for key, node in nodes),
    )
    yield _gauge(
        "node_running_tasks",
        "Tasks that run on the node and should.",
        ((key, _running_on(state, node)) for key, node in nodes),
    )


def _disk_pressure(node: Node) -> int:
    disk = node.description.disk
    if not disk:
        return 0
    return 2 if disk.is_full else 1


def _node_info(node: Node) -> dict[str, str]:
    return {
        "role": node.role.api_name,
        "availability": node.view.availability,
        "version": node.description.swarmpy_version,
        "engine_version": node.description.engine_version,
    }


def _running_on(state: ClusterState, node: Node) -> int:
    return sum(task.status.state == task.desired == TaskState.RUNNING for task in state.tasks_on(node.id))


def _services(state: ClusterState) -> Iterator[Metric]:
    rows = [(_service_labels(item), service_status(state, item), item.update) for item in state.services]
    desired = ((labels, status["DesiredTasks"]) for labels, status, _ in rows)
    running = ((labels, status["RunningTasks"]) for labels, status, _ in rows)
    updates = [(labels, update.state if update else "") for labels, _, update in rows]
    updating = ((labels, update in ("updating", "rollback_started")) for labels, update in updates)
    paused = ((labels, update in ("paused", "rollback_paused")) for labels, update in updates)
    yield _gauge("service_desired_replicas", "Tasks that should run.", desired)
    yield _gauge("service_running_replicas", "Tasks that run and should.", running)
    waiting = ((labels, len(status.get("VolumeWaits", ()))) for labels, status, _ in rows)
    yield _gauge("service_tasks_waiting_for_volume", "Tasks that cannot start without their data.", waiting)
    yield _gauge("service_update_in_progress", "Whether an update or rollback is in progress.", updating)
    yield _gauge("service_update_paused", "Whether an update or rollback was paused by a failure.", paused)
    yield from _scheduled_jobs(state)


def _scheduled_jobs(state: ClusterState) -> Iterator[Metric]:
    jobs = [(_service_labels(item), item, item.runs) for item in state.services if item.runs is not None]
    succeeded = ((labels, status.last_success / 1e9) for labels, _, status in jobs)
    due = ((labels, status.due / 1e9) for labels, _, status in jobs if status.due)
    results = ((labels, runs.find(item, runs.SUCCEEDED, runs.FAILED)) for labels, item, _ in jobs)
    failed = ((labels, last is not None and last.state == runs.FAILED) for labels, last in results)
    yield _gauge("job_last_success_timestamp_seconds", "When a run last succeeded, or 0.", succeeded)
    yield _gauge("job_next_run_timestamp_seconds", "The next scheduled time.", due)
    yield _gauge("job_last_run_failed", "Whether the last run that finished has failed.", failed)


def _service_labels(service: Service) -> dict[str, str]:
    spec = service.view
    return {
        "service": service.name,
        "stack": spec.labels.get(NAMESPACE_LABEL, ""),
        "mode": spec.mode.api_name,
    }


def _gauge(name: str, text: str, value: float | Samples) -> Metric:
    return _with_samples(GaugeMetricFamily(f"swarmpy_{name}", text), "", value)


def _counter(name: str, text: str, value: float | Samples) -> Metric:
    return _with_samples(CounterMetricFamily(f"swarmpy_{name}", text), "_total", value)


def _with_samples(family: Metric, suffix: str, value: float | Samples) -> Metric:
    samples: Samples = [({}, value)] if isinstance(value, int | float) else value
    for labels, number in samples:
        family.add_sample(family.name + suffix, dict(labels), float(number))
    return family


def _histogram(name: str, text: str, durations: Durations) -> Metric:
    bounds = [*map(str, DURATION_BOUNDS), "+Inf"]
    buckets = list(zip(bounds, accumulate(durations.counts), strict=True))
    return HistogramMetricFamily(f"swarmpy_{name}", text, buckets=buckets, sum_value=durations.total)
