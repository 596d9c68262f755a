"""Devices and privileged tasks on real Engines."""

from pathlib import Path

import pytest

from swarmpy.lab import nodes
from tests.e2e.cluster import Cluster, wait_until
from tests.e2e.private_labs import pair

__all__ = ["pair"]
pytestmark = [pytest.mark.lab, pytest.mark.timeout(240)]

SLEEPER = "registry:5000/sleeper"
DEVICES = "/run/test-devices"
"""On the node's own tmpfs. Its files are copies of /dev/zero."""
STACK = f"""
services:
  reader:
    image: {SLEEPER}
    devices:
      - {{source: {DEVICES}/bus, target: /dev/sensors, permissions: r}}
  admin:
    image: {SLEEPER}
    privileged: true
    deploy: {{restart_policy: {{condition: none}}}}
  ruled:
    image: {SLEEPER}
    device_cgroup_rules: ["c 1:5 r"]
"""


def restart_w1(cluster: Cluster, *options: str) -> None:
    cluster.kill("w1", "daemon")
    nodes.start_daemon(cluster.lab, cluster.lab.node("w1"), options=options)


def run_in(cluster: Cluster, service: str, script: str) -> str:
    assert [task["Node"] for task in cluster.wait_running(service, 1)] == ["w1"]
    [container] = cluster.container_ids(service, "w1")
    return cluster.engine("exec", container, "sh", "-c", script, node="w1", check=False).stdout.strip()


def host_config(cluster: Cluster, service: str, field: str) -> str:
    args = ["ps", "-aq", "--filter", f"label=com.docker.swarm.service.name={service}"]
    wait_until(lambda: cluster.engine(*args, node="w1").stdout, 45, f"w1 has a container of {service}")
    container = cluster.engine(*args, node="w1").stdout.split()[0]
    return cluster.engine(
        "inspect", "-f", f"{{{{.HostConfig.{field}}}}}", container, node="w1"
    ).stdout.strip()


def has_all_capabilities() -> bool:
    """Without them, as in some sandboxes, Engine 20.10 creates a privileged container but cannot start it."""
    bounding = Path("/proc/self/status").read_text().partition("CapBnd:")[2].split()[0]
    return int(bounding, 16).bit_count() > int(Path("/proc/sys/kernel/cap_last_cap").read_text())


def wait_for_error(cluster: Cluster, service: str, text: str) -> None:
    args = ["service", "ps", "--no-trunc", "--format", "{{.Error}}", service]
    wait_until(lambda: text in cluster.swarmpy(*args).stdout, 45, f"a task of {service} reports: {text}")


@pytest.mark.full
def test_devices_and_privilege_only_where_the_daemon_allows_them(pair: Cluster, tmp_path: Path) -> None:
    cluster = pair
    cluster.swarmpy("swarm", "update", "--dispatcher-heartbeat", "60s")
    files = "mknod zero c 1 5; mknod bus/a c 1 5; ln -s /dev/null bus/link"
    cluster.exec_on("w1", "sh", "-ec", f"mkdir -p {DEVICES}/bus; cd {DEVICES}; {files}")
    (tmp_path / "compose.yaml").write_text(STACK)
    deployed = cluster.swarmpy("stack", "deploy", "-d", "-c", str(tmp_path / "compose.yaml"), "s")
    assert "device not allowed on 2 nodes: needs the daemon flag --allow-device" in deployed.stderr
    wait_for_error(cluster, "s_admin", "--allow-privileged")
    assert f"--allow-device {DEVICES}/bus on node" in cluster.swarmpy("explain", "s_reader").stdout

    restart_w1(cluster, "--allow-privileged", "--allow-device", DEVICES)
    assert host_config(cluster, "s_ruled", "DeviceCgroupRules") == "[c 1:5 r]"
    assert host_config(cluster, "s_admin", "Privileged") == "true"
    mount = "mkdir /t && mount -t tmpfs none /t && echo mounted"
    if has_all_capabilities():
        assert run_in(cluster, "s_admin", mount) == "mounted"
    assert run_in(cluster, "s_reader", f"ls /dev/sensors; {mount}") == "a"
    shown = cluster.swarmpy("node", "inspect", "--pretty", "w1").stdout
    assert f"Present:\t\t{DEVICES}/bus/a, {DEVICES}/zero\n" in shown

    # The docker CLI keeps the devices, and a change of them replaces the task.
    cluster.docker("service", "update", "-d", "--no-resolve-image", "--label-add", "a=b", "s_reader")
    cluster.swarmpy("service", "update", "-q", "--device-add", f"{DEVICES}/zero:/dev/meter", "s_reader")
    assert run_in(cluster, "s_reader", "head -c 4 /dev/meter | wc -c; ls /dev/sensors").split() == ["4", "a"]

    for name, device, error in (
        ("missing", f"{DEVICES}/none", "missing device on 1 node"),
        ("link", f"{DEVICES}/bus/link", "device not allowed on 2 nodes"),
    ):
        cluster.create(name, "--device", device, image=SLEEPER)
        wait_for_error(cluster, name, error)

    # A restart stops only the tasks that the new flags forbid.
    cluster.wait_running("s_ruled", 1)
    before = cluster.containers("s_reader", "w1")
    restart_w1(cluster, "--allow-device", DEVICES)
    wait_for_error(cluster, "s_ruled", "this node does not allow device cgroup rules")
    assert cluster.container_ids("s_ruled", "w1") == []
    assert cluster.containers("s_reader", "w1") == before
