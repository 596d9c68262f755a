"""/metrics, and the alerts and the dashboard that read it."""

import asyncio
import json
import re
import socket
import subprocess
import sys
from dataclasses import replace

import aiohttp
import msgspec
import pytest
from msgspec import structs

from swarmpy.api.metrics.endpoint import MAX_CONNECTIONS, MetricsListener
from swarmpy.model.errors import Unavailable
from swarmpy.model.labels import ROUTES_LABEL
from swarmpy.model.objects import (
    Certificate,
    JobRun,
    JobRuns,
    Replica,
    ReplicatedVolume,
    Repository,
    Snapshot,
    SnapshotSettings,
    VolumeSnapshot,
)
from swarmpy.model.specs import SECOND
from swarmpy.model.streams.disks import DiskUsage, NodeUsage
from swarmpy.ports import RaftMember, RaftRole, RaftStatus
from swarmpy.ports.metrics import LeaderCounters, ManagerMetrics, NodeMetrics
from swarmpy.state.changes import Put
from tests import monitoring
from tests.api.clients import scrape
from tests.api.conftest import Rig
from tests.monitoring import DEPLOY, ROOT, values

MEMBERS = tuple(RaftMember(name, f"{name}:2377") for name in ("m1", "m2", "m3"))


def become(rig: Rig, role: RaftRole | None) -> LeaderCounters:
    """Let the node report itself as a manager in `role`, or as a worker."""
    counters, leading = LeaderCounters(), role is RaftRole.LEADER
    status = role and RaftStatus(role, 2, "m1" if leading else None, 9, 9, MEMBERS, frozenset({"m2"}))
    rig.local.shown = replace(rig.local.shown, certificate_validity=(10**18, 4 * 10**18))
    usage = NodeUsage(disks=(DiskUsage(owner="engine", path="/var/lib/docker", used_bytes=1, free_bytes=3),))
    rig.local.metrics = lambda: NodeMetrics(
        True, 4, 0, status and ManagerMetrics(status, rig.control.current, leading, counters), usage
    )
    return counters


@pytest.fixture
async def leader_text(rig: Rig) -> str:
    key = await rig.create(Labels={"com.docker.stack.namespace": 'a"\nb'})
    service, host = rig.control.current.services[key], "shop.example.test"
    spec = json.loads(service.spec)
    spec["Labels"][ROUTES_LABEL] = host
    old = Certificate(id="old", host=host, issuer="internal", chain="chain", not_after=2 * 10**18)
    changes = [Put(structs.replace(service, spec=json.dumps(spec))), Put(old)]
    settings = SnapshotSettings(repository=Repository(location="/backups", password="secret"))
    volumes = (VolumeSnapshot(name="db", node_id="n", taken_at=10**18, error="its node is down"),)
    copies = (
        Replica(id="a", node_id="n", node_name="w1", current=True),
        Replica(id="b", node_id="o", node_name="w2", state="syncing"),
    )
    changes += [
        Put(ReplicatedVolume(id="v", name="data", size=1 << 30, phase="replicated", copies=copies)),
        Put(structs.replace(rig.control.current.cluster, snapshots=settings)),
        Put(Snapshot(id="s", state="partial", restic_id="r", errors=("down",), volumes=volumes)),
    ]
    rig.control.current = rig.control.current.with_changes(changes)
    counters = become(rig, RaftRole.LEADER)
    counters.restarts[key] = 2
    for seconds in (0.001, 0.3, 60):
        counters.commit.observe(seconds)
    return await scrape(rig)


@pytest.fixture
async def address(rig: Rig):
    sock = socket.create_server(("127.0.0.1", 0))
    listener = MetricsListener(rig.server.metrics)
    await listener.start([sock])
    yield sock.getsockname()
    await listener.stop()


async def test_the_leader_reports_the_cluster(leader_text: str) -> None:
    assert values(leader_text, "swarmpy_service_running_replicas", service="web", stack='a"\nb') == [2]
    assert values(leader_text, "swarmpy_service_task_restarts_total", service="web") == [2]
    assert values(leader_text, "swarmpy_route_certificate_failed", host="shop.example.test") == [1]
    assert values(leader_text, "swarmpy_route_certificate_expiry_timestamp_seconds") == [2e9]
    assert values(leader_text, "swarmpy_volume_last_snapshot_timestamp_seconds", volume="db") == [1e9]
    assert (
        values(leader_text, "swarmpy_volume_snapshot_behind")
        == values(leader_text, "swarmpy_snapshot_failed")
        == [1]
    )
    assert values(leader_text, "swarmpy_snapshot_last_complete_timestamp_seconds") == [0]
    assert values(leader_text, "swarmpy_raft_reachable_voters") == [2]
    assert sum(values(leader_text, "swarmpy_node_running_tasks")) == 2
    buckets = values(leader_text, "swarmpy_raft_commit_duration_seconds_bucket")
    assert buckets == [1] * 8 + [2] * 5 + [3]


async def test_a_worker_reports_the_requests_through_its_proxy(rig: Rig) -> None:
    become(rig, None)
    text, name = await scrape(rig), "swarmpy_service_request_duration_seconds"
    assert values(text, "swarmpy_service_requests_total", service="web", version="stable") == [0, 7, 0, 0, 1]
    assert values(text, f"{name}_bucket") == [5, *[7] * 18, 8]
    assert values(text, f"{name}_bucket", le="0.005") + values(text, f"{name}_count") == [5, 8]


async def test_other_nodes_report_only_themselves_and_need_no_quorum_or_engine(rig: Rig) -> None:
    await rig.create()
    await rig.engine.stop()
    rig.control.broken = Unavailable("no leader")
    become(rig, RaftRole.CANDIDATE)
    text = await scrape(rig)
    assert (
        values(text, "swarmpy_raft_has_leader") == values(text, "swarmpy_service_task_failures_total") == [0]
    )
    assert not values(text, "swarmpy_service_desired_replicas") + values(text, "swarmpy_nodes")
    become(rig, None)
    text = await scrape(rig)
    assert (values(text, "swarmpy_network_drift_repairs_total"), "swarmpy_raft" in text) == ([4], False)
    rig.local.become("inactive")
    rig.local.metrics = lambda: None
    assert values(await scrape(rig), "swarmpy_daemon_healthy") == [0]


async def test_the_tcp_address_serves_nothing_else(address) -> None:
    async with aiohttp.ClientSession("http://{}:{}".format(*address)) as session:
        for method, path, status in (
            ("GET", "/metrics", 200),
            ("POST", "/metrics", 405),
            ("GET", "/services", 404),
            ("GET", "/version", 404),
        ):
            async with session.request(method, path) as reply:
                assert reply.status == status


async def test_the_tcp_address_limits_its_connections(address) -> None:
    connections = [await asyncio.open_connection(*address) for _ in range(MAX_CONNECTIONS + 1)]
    assert await connections[-1][0].read() == b""
    connections[0][1].write(b"GET /metrics HTTP/1.1\r\nHost: node\r\n\r\n")
    assert (await connections[0][0].read()).startswith(b"HTTP/1.1 200")
    for _, writer in connections:
        writer.close()


def test_the_library_is_not_imported_before_a_scrape() -> None:
    script = "import sys, swarmpy.daemon; sys.exit('prometheus_client' in sys.modules)"
    assert subprocess.run([sys.executable, "-c", script], check=False).returncode == 0


async def test_the_reference_lists_exactly_the_metrics(leader_text: str) -> None:
    exported = set(re.findall(r"^# TYPE (swarmpy_\w+) (\w+)", leader_text, re.MULTILINE))
    reference = (ROOT / "docs" / "reference" / "metrics.md").read_text()
    assert set(re.findall(r"^\| `(swarmpy_\w+)` \| (\w+)", reference, re.MULTILINE)) == exported


async def test_alerts_and_panels_use_only_existing_metrics(leader_text: str) -> None:
    used = set(re.findall(r"\b(?:swarmpy|process)_\w+", " ".join(monitoring.queries())))
    assert len(used) > 20
    assert [name for name in used if not values(leader_text, name)] == []


@pytest.mark.prometheus
async def test_promtool_accepts_the_metrics(leader_text: str) -> None:
    process = await asyncio.create_subprocess_exec("promtool", "check", "metrics", stdin=subprocess.PIPE)
    await process.communicate(leader_text.encode())
    assert process.returncode == 0


@pytest.mark.prometheus
@pytest.mark.parametrize(
    "command", ["check config prometheus.yml", "check rules alerts.yml", "test rules alerts_test.yml"]
)
def test_promtool_accepts_the_files(command: str) -> None:
    assert subprocess.run(["promtool", *command.split()], cwd=DEPLOY, check=False).returncode == 0


def test_every_alert_has_a_test_case() -> None:
    cases = (DEPLOY / "alerts_test.yml").read_text()
    assert [rule["alert"] for rule in monitoring.alert_rules() if rule["alert"] not in cases] == []


@pytest.mark.prometheus
@pytest.mark.usefixtures("leader_text")
async def test_prometheus_evaluates_every_query(address, tmp_path) -> None:
    with socket.create_server(("127.0.0.1", 0)) as free:
        port = free.getsockname()[1]
    command = monitoring.prometheus_command(tmp_path, ["{}:{}".format(*address)], port)
    server = await asyncio.create_subprocess_exec(*command)

    async def query(text: str) -> list[object]:
        async with session.get("/api/v1/query", params={"query": text}) as reply:
            body = await reply.json()
        assert body["status"] == "success", (text, body)
        return body["data"]["result"]

    async def has_scraped() -> bool:
        try:
            return bool(await query("rate(swarmpy_raft_term[1m])"))
        except aiohttp.ClientError:
            return False

    try:
        async with aiohttp.ClientSession(f"http://127.0.0.1:{port}") as session:
            while not await has_scraped():
                assert server.returncode is None
                await asyncio.sleep(0.2)
            for text in monitoring.queries():
                result = await query(text)
                assert result or re.search(r"[<>]|==|unless", text), text  # only conditions may be empty
    finally:
        server.kill()
        await server.wait()


async def test_scheduled_job_reports_its_runs(rig: Rig) -> None:
    await rig.create()
    key = await rig.create(Name="job", Mode={"ReplicatedJob": {}}, Labels={"io.swarmpy.schedule": "@daily"})
    become(rig, RaftRole.LEADER)
    job = rig.control.current.services[key]

    async def reported() -> list[list[float]]:
        names = ("last_success_timestamp_seconds", "last_run_failed", "next_run_timestamp_seconds")
        text = await scrape(rig)
        return [values(text, f"swarmpy_job_{name}") for name in names]

    assert await reported() == [[0], [0], [job.runs.due // SECOND]]
    states = ("succeeded", "failed", "skipped")
    history = tuple(JobRun(number=number, state=state) for number, state in enumerate(states, 1))
    suspended = JobRuns(history=history, last_success=70 * SECOND)
    rig.control.evolve([Put(msgspec.structs.replace(job, runs=suspended))])
    assert await reported() == [[70], [1], []]
