"""The audit log, metrics, `events`, `version` and `service restart` in a real cluster."""

import json
import os
import re
import subprocess
import sys
from pathlib import Path

import pytest

from swarmpy import __version__
from swarmpy.lab import lab as labs
from swarmpy.lab import nodes
from tests import monitoring
from tests.e2e.cluster import WEB_1, WEB_2, Cluster, wait_until
from tests.e2e.monitoring import scrape, scrape_all
from tests.monitoring import values

pytestmark = [pytest.mark.lab, pytest.mark.timeout(280)]

BUSYBOX = "registry:5000/busybox:latest"
FAST = ("--update-monitor", "1s", "--stop-grace-period", "0s", "--label", "io.swarmpy.drain-delay=0")


def daemon_logs(cluster: Cluster) -> str:
    return "".join(nodes.log_path(cluster.lab, node, "daemon").read_text() for node in cluster.lab.members)


def audit_lines(cluster: Cluster, start: str) -> list[str]:
    """Return the audit lines of all nodes that begin with `start`."""
    messages = (line.partition(" swarmpy.audit: ")[2] for line in daemon_logs(cluster).splitlines())
    return [message for message in messages if message.startswith(start)]


def test_a_failure_shows_once_in_the_logs_events_and_metrics(cluster: Cluster) -> None:
    leader = cluster.leader()
    follower, other = (name for name in cluster.managers if name != leader)
    flags = ["-d", "--name", "doomed", "--env", "PASSWORD=hunter2", "--restart-max-attempts", "1"]
    flags += ["--restart-delay", "1s", "--no-resolve-image"]
    cluster.swarmpy("service", "create", *flags, BUSYBOX, "sh", "-c", "exit 3", node=follower)
    wait_until(lambda: len(audit_lines(cluster, "task failed: service=doomed ")) == 2, 60, "two failures")
    (created,) = audit_lines(cluster, "service created: service=doomed ")
    assert f"caller_node={cluster.nodes()[follower]['ID']}" in created
    assert " caller_uid=0 caller_user=root" in created
    failures = audit_lines(cluster, "task failed: service=doomed ")
    assert " exit_code=3 " in "".join(failures)
    assert [len(audit_lines(cluster, f"node joined: node={name} ")) for name in cluster.workers] == [1, 1]
    assert "hunter2" not in daemon_logs(cluster)

    def past_events(*more: str) -> list[str]:
        # Events have the cluster's time, which does not follow a step of the host's clock.
        window = ["--since", "1h", "--until", "0s", "--filter", "service=doomed"]
        return cluster.swarmpy("events", *window, *more, node=other).stdout.splitlines()

    only_failures = ("--filter", "event=fail", "--format", "{{.Actor.ID}} {{.Actor.Attributes.exitCode}}")
    wait_until(lambda: len(past_events(*only_failures)) >= 2, 30, f"{other} has the events of {failures}")
    audited = [dict(re.findall(r" (task|exit_code)=(\w+)", line)) for line in failures]
    expected = [f"{fields['task']} {fields.get('exit_code', '')}" for fields in audited]
    assert sorted(past_events(*only_failures)) == sorted(expected)
    assert past_events()[0].split()[1:3] == ["service", "create"]
    assert "not a manager" in cluster.swarmpy("events", node="w1", check=False).stderr

    metrics = scrape_all(cluster)
    assert sum(values(metrics, "swarmpy_service_task_failures_total", service="doomed")) == 2
    assert sum(values(metrics, "swarmpy_service_task_restarts_total", service="doomed")) == 1
    assert values(metrics, "swarmpy_service_desired_replicas", service="doomed") == [1]
    assert values(metrics, "swarmpy_nodes", state="ready") == [5]
    assert values(metrics, "swarmpy_build_info", version=__version__) == [1] * 5


def test_restart_and_version(cluster: Cluster) -> None:
    cluster.create("again", "--replicas", "2", "--update-order", "start-first", *FAST)
    before = {task["ID"] for task in cluster.wait_running("again", 2)}
    assert cluster.swarmpy("service", "restart", "again", "missing", check=False).returncode == 1
    assert not audit_lines(cluster, "service restarted: service=again ")
    output = cluster.swarmpy("service", "restart", "again", node="m2", seconds=90).stdout
    assert "overall progress: 2 out of 2 tasks" in output
    assert not before & {task["ID"] for task in cluster.wait_running("again", 2)}
    assert len(audit_lines(cluster, "service restarted: service=again ")) == 1

    found = json.loads(cluster.swarmpy("version", "--format", "json").stdout)
    assert [node["Version"] for node in found["Nodes"]] == [__version__] * 5
    engine = cluster.engine("version", "--format", "{{.Server.Version}}", node="w1").stdout
    assert cluster.swarmpy("version", "--format", "{{.Engine.Version}}", node="w1").stdout == engine


@pytest.mark.full
def test_rollback_after_a_restart_returns_to_the_previous_image(cluster: Cluster) -> None:
    cluster.create("back", *FAST)
    cluster.swarmpy("service", "update", "--image", WEB_2, "back", seconds=90)
    cluster.swarmpy("service", "restart", "--detach", "back")
    cluster.swarmpy("service", "rollback", "back", seconds=90)
    assert [task["Image"].partition("@")[0] for task in cluster.wait_running("back", 1)] == [WEB_1]


@pytest.mark.full
def test_a_change_through_a_tasks_socket_names_the_task(cluster: Cluster) -> None:
    mount = [
        "--mount",
        "type=bind,src=/var/run/docker.sock,dst=/api.sock",
        "--constraint",
        "node.hostname==m2",
    ]
    cluster.create("tool", *mount, *FAST, image=BUSYBOX, command=("sleep", "1000"))
    (task,) = cluster.wait_running("tool", 1)
    (container,) = cluster.container_ids("tool", "m2")
    pid = cluster.engine("inspect", "--format", "{{.State.Pid}}", container, node="m2").stdout.strip()
    host = f"unix:///proc/{pid}/root/api.sock"
    cluster.exec_on("m2", sys.executable, "-m", "swarmpy", "-H", host, "service", "scale", "-d", "tool=2")
    (line,) = audit_lines(cluster, "service updated: service=tool ")
    assert "changed=Mode.Replicated.Replicas replicas=2 old_replicas=1 " in line
    assert line.endswith(f" caller_task={task['ID']}")


@pytest.mark.full
@pytest.mark.destructive
@pytest.mark.prometheus
def test_prometheus_scrapes_all_nodes_also_without_quorum(cluster: Cluster, tmp_path: Path) -> None:
    lab = cluster.lab
    cluster.swarmpy("swarm", "update", "--dispatcher-heartbeat", "60s")
    cluster.create("web", "--replicas", "3")
    cluster.swarmpy("node", "update", "--availability", "drain", "w2")
    for node in lab.members:
        cluster.kill(node.name, "daemon")
        nodes.start_daemon(lab, node, options=["--metrics-addr", f"{node.address}:9324"])

    def value_of(query: str) -> list[str]:
        command = ["promtool", "query", "instant", "-o", "json", "http://127.0.0.1:9090", query]
        result = subprocess.run([*network, *command], capture_output=True, check=False, env=env)
        return [] if result.returncode else [one["value"][1] for one in json.loads(result.stdout)]

    network = ["nsenter", "--net", "--target", str(nodes.require_running(lab, lab.node("w2")).pid)]
    env = {"PATH": os.environ["PATH"]}
    targets = [f"{node.address}:9324" for node in lab.members]
    with subprocess.Popen(
        [*network, *monitoring.prometheus_command(tmp_path, targets, 9090)], env=env
    ) as server:
        try:
            wait_until(lambda: value_of("sum(up)") == ["5"], 60, "all nodes are scraped")
            wait_until(
                lambda: value_of("sum(swarmpy_service_running_replicas)") == ["3"], 60, "three replicas"
            )
            wait_until(lambda: value_of("sum(swarmpy_agent_connected)") == ["5"], 60, "all agents connect")
            assert len(audit_lines(cluster, "node drained: node=w2 ")) == 1  # although every log was replayed
            assert len(audit_lines(cluster, "service created: service=web ")) == 1
            alert = 'ALERTS{alertname="SwarmpyNoLeader"}'  # also pending until a manager has been scraped
            for name in ("m2", "m3"):
                labs.kill(lab, lab.node(name), "daemon")
            wait_until(lambda: value_of("swarmpy_raft_has_leader") == ["0"], 60, "m1 has no leader")
            wait_until(lambda: value_of(alert) == ["1"], 60, "the alert is raised")
            assert values(scrape(cluster, "m1"), "swarmpy_raft_has_leader") == [0]
            wait_until(lambda: value_of("sum(up)") == ["3"], 30, "the other nodes are still scraped")
        finally:
            server.kill()


def test_info_and_node_inspect_show_the_load_balancer(cluster: Cluster) -> None:
    used = cluster.exec_on("w1", "cat", "/var/lib/swarmpy/balancer").stdout.strip()
    assert used == ("ipvs" if Path("/proc/net/ip_vs").exists() else "nftables")
    assert f" Load Balancer: {used}\n" in cluster.swarmpy("info", node="w1").stdout
    assert f"Load Balancer:\t\t{used}\n" in cluster.swarmpy("node", "inspect", "--pretty", "w1").stdout
