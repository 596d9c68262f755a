"""The VM as a single node: Debian's Engine and the swarmpy daemon as systemd units, on cgroup v2.

Run inside the VM by `python -m tests.qemu`. The cases build on each other and run in order.
"""

import http.client
import json
import re
import shutil
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any
from urllib.parse import quote

import pytest

from swarmpy.adapters.ipvs import kernel
from swarmpy.lab import cgroups, engine_client, images, preflight
from swarmpy.lab.processes import timeout_scale
from tests.e2e.cluster import wait_until

pytestmark = pytest.mark.timeout(240)
ROOT = Path(__file__).resolve().parent.parent.parent
ADDRESS = "10.0.2.15"
HEARTBEAT = "60s"
"""Emulated nodes stall for seconds and must not be marked down."""
CLIENT_ADDRESS, HOST_ADDRESS = "10.77.0.2", "10.77.0.1"
PORT = 8080
ENGINE, DAEMON = Path("/run/docker.sock"), Path("/run/swarmpy/swarmpy.sock")
NETNS = Path("/run/netns")
UNITS = Path("/etc/systemd/system")
HTTP_GET_SCRIPT = """
import socket, sys
s = socket.create_connection((sys.argv[1], int(sys.argv[2])), float(sys.argv[3]))
s.sendall(b"GET / HTTP/1.0\\r\\n\\r\\n")
print(b"".join(iter(lambda: s.recv(4096), b"")).decode())
"""
SWARMPY = f"""#!/bin/sh
export PYTHONPATH={ROOT}
exec /opt/venv/bin/python -m swarmpy "$@"
"""
DROP_IN = """[Service]
ExecStart=
ExecStart=/usr/bin/env swarmpy daemon --balancer {balancer}
"""


def run(*words: str, check: bool = True) -> str:
    """Run a command and return its stdout."""
    done = subprocess.run(words, capture_output=True, text=True, check=False, timeout=60 * timeout_scale())
    assert not check or done.returncode == 0, f"{words}: {done.stdout}{done.stderr}"
    return done.stdout


def engine(target: str, **filters: str) -> Any:
    """Query the Engine API directly, since its CLI takes seconds under emulation."""
    asked = quote(json.dumps({key: [value] for key, value in filters.items()}))
    status, body = engine_client.request(ENGINE, "GET", f"{target}?filters={asked}")
    assert status == 200, body
    return json.loads(body)


def running(service: str) -> dict[str, str]:
    """Return the start time of each of the service's containers, by ID."""
    found = engine("/containers/json", label=f"com.docker.swarm.service.name={service}")
    return {item["Id"]: engine(f"/containers/{item['Id']}/json")["State"]["StartedAt"] for item in found}


def containers_unchanged(before: dict[str, str]) -> bool:
    """Return whether the Engine responds and the containers in `before` are running unchanged."""
    try:
        return running("web") == before
    except OSError, http.client.HTTPException:
        return False


def container_pid(service: str) -> str:
    """Return the PID of one of the service's containers."""
    return str(engine(f"/containers/{min(running(service))}/json")["State"]["Pid"])


def get() -> str:
    """Send one external request and return the response, or "" on failure."""
    words = ["ip", "netns", "exec", "outside", "/opt/venv/bin/python", "-c", HTTP_GET_SCRIPT]
    return run(*words, HOST_ADDRESS, str(PORT), str(5 * timeout_scale()), check=False)


@contextmanager
def requests() -> Iterator[dict[str, Any]]:
    """Send external requests for the duration of the block and assert that none fails."""
    words = [
        "ip",
        "netns",
        "exec",
        "outside",
        "swarmpy-load",
        "--until-eof",
        "--rate",
        str(40 / timeout_scale()),
    ]
    words += ["--timeout", str(5 * timeout_scale()), f"{HOST_ADDRESS}:{PORT}"]
    pipe = subprocess.PIPE
    process = subprocess.Popen(words, stdin=pipe, stdout=pipe, text=True)
    assert process.stdout is not None
    assert process.stdout.readline() == "sending\n"
    result: dict[str, Any] = {}
    try:
        yield result
    finally:
        out, _ = process.communicate(timeout=60 * timeout_scale())
    result.update(json.loads(out.splitlines()[-1]))
    print(result)
    assert result["sent"] >= 10, result
    assert result["failed"] == 0, result


def active(unit: str) -> bool:
    return run("systemctl", "is-active", unit, check=False).strip() == "active"


def pid(unit: str) -> str:
    return run("systemctl", "show", "-P", "MainPID", unit).strip()


def is_ready_leader() -> bool:
    """Return whether the daemon reports its node as Ready and the leader."""
    try:
        status, body = engine_client.request(DAEMON, "GET", "/nodes")
    except OSError, http.client.HTTPException:
        return False
    nodes = json.loads(body) if status == 200 else []
    return [(node["Status"]["State"], node["ManagerStatus"].get("Leader")) for node in nodes] == [
        ("ready", True)
    ]


@pytest.fixture(scope="module", autouse=True)
def outside() -> Iterator[None]:
    """A network namespace that acts as an external client."""
    run("ip", "netns", "add", "outside")
    run("ip", "link", "add", "door", "type", "veth", "peer", "name", "eth0", "netns", "outside")
    run("ip", "addr", "add", f"{HOST_ADDRESS}/24", "dev", "door")
    run("ip", "link", "set", "door", "up")
    run("ip", "-n", "outside", "addr", "add", f"{CLIENT_ADDRESS}/24", "dev", "eth0")
    run("ip", "-n", "outside", "link", "set", "eth0", "up")
    yield
    run("ip", "netns", "del", "outside")


@pytest.fixture(scope="module", autouse=True)
def units() -> Iterator[None]:
    """Install the commands and the shipped unit files, as a package would."""
    bin_ = Path("/usr/local/bin")
    for name, text in (
        ("swarmpy", SWARMPY),
        ("swarmpy-load", SWARMPY.replace("-m swarmpy", "-m swarmpy.lab.load")),
    ):
        (bin_ / name).write_text(text)
        (bin_ / name).chmod(0o755)
    for unit in (ROOT / "deploy").glob("*.service"):
        shutil.copy(unit, UNITS)
    Path("/etc/docker").mkdir(exist_ok=True)
    Path("/etc/docker/daemon.json").write_text(json.dumps({"live-restore": True}))
    run("systemctl", "daemon-reload")
    yield
    run("systemctl", "stop", "swarmpy", check=False)
    run("systemctl", "stop", "docker.socket", "docker")


def set_balancer(balancer: str) -> None:
    directory = UNITS / "swarmpy.service.d"
    directory.mkdir(exist_ok=True)
    (directory / "balancer.conf").write_text(DROP_IN.format(balancer=balancer))
    run("systemctl", "daemon-reload")


def test_vm_has_stock_kernel_systemd_and_cgroup_v2_only() -> None:
    release = Path("/proc/sys/kernel/osrelease").read_text().strip()
    assert Path("/boot", f"vmlinuz-{release}").exists(), release
    assert Path("/proc/1/comm").read_text().strip() == "systemd"
    assert [hierarchy.version for hierarchy in cgroups.list_hierarchies()] == [2]
    assert not Path("/proc/net/ip_vs").exists(), "IPVS is not loaded beforehand"


def test_engine_unit_starts_with_systemd_cgroup_driver() -> None:
    run("systemctl", "start", "docker")
    shown = json.loads(run("docker", "info", "-f", "{{json .}}"))
    print({key: shown[key] for key in ("ServerVersion", "CgroupDriver", "CgroupVersion", "KernelVersion")})
    assert (shown["CgroupDriver"], shown["CgroupVersion"]) == ("systemd", "2")
    archive = Path("/tmp/images.tar")
    archive.write_bytes(images.build_archive(preflight.find_busybox()))
    run("docker", "load", "-i", str(archive))


def test_daemon_unit_starts_and_initializes_cluster() -> None:
    set_balancer("ipvs")
    run("systemctl", "start", "swarmpy")
    wait_until(DAEMON.exists, 30, "the daemon's socket is there")
    run("swarmpy", "init", "--advertise-addr", ADDRESS, "--dispatcher-heartbeat", HEARTBEAT)
    wait_until(is_ready_leader, 30, "the node is Ready")
    print(run("journalctl", "-u", "swarmpy", "-o", "cat", "--no-pager"))


def test_service_is_published_and_reaches_itself_through_ipvs() -> None:
    run("swarmpy", "network", "create", "-d", "overlay", "front")
    words = ["service", "create", "-d", "--network", "front", "--no-resolve-image"]
    run("swarmpy", *words, "--name", "web", "-p", f"{PORT}:80", "--replicas", "2", "web:1")
    wait_until(lambda: len(running("web")) == 2, 60, "all run")
    wait_until(get, 30, "the port answers")
    hosts = set()
    for _ in range(4):
        answer = get()
        hosts.add(answer.split("host=")[1].split()[0])
        assert f"client={CLIENT_ADDRESS}" in answer
    assert len(hosts) == 2
    wait_until(lambda: "host=" in internal_get(), 30, "the name answers inside")
    table = run_in_container_netns("ipvsadm", "-Ln")
    print(table)
    assert re.search(r"^FWM +\d+ rr$", table, re.MULTILINE), table


def run_in_container_netns(*words: str) -> str:
    """Run a host program in the network namespace of a `web` container and return its stdout."""
    return run("nsenter", "-t", container_pid("web"), "-n", *words)


def internal_get() -> str:
    """Send one request from inside the overlay network."""
    words = ["timeout", str(int(5 * timeout_scale())), "wget", "-qO-", "http://web/"]
    return run("docker", "exec", min(running("web")), *words, check=False)


def test_daemon_restart_disrupts_no_container_or_request() -> None:
    before, old, names = running("web"), pid("swarmpy"), sorted(NETNS.iterdir())
    with requests():
        run("systemctl", "restart", "swarmpy")
        wait_until(is_ready_leader, 60, "the node is Ready again")
        wait_until(internal_get, 60, "the name answers inside")
    assert pid("swarmpy") != old
    assert running("web") == before
    assert sorted(NETNS.iterdir()) == names
    assert len(names) >= 3, "network namespaces are mounted on the host, not privately in the unit"


def test_killed_daemon_is_restarted_by_systemd_without_disruption() -> None:
    before, old = running("web"), pid("swarmpy")
    with requests():
        run("kill", "-9", old)
        wait_until(lambda: active("swarmpy") and pid("swarmpy") not in ("0", old), 30, "systemd starts it")
        wait_until(is_ready_leader, 60, "the node is Ready again")
    assert running("web") == before
    assert internal_get()


def test_engine_restart_and_stop_disrupt_no_container_or_request() -> None:
    before = running("web")
    with requests():
        run("systemctl", "restart", "docker")
        wait_until(lambda: containers_unchanged(before), 60, "the Engine knows its containers")
        run("systemctl", "stop", "docker.socket", "docker")
        assert not active("docker")
        wait_until(is_ready_leader, 60, "the daemon goes on")
        run("systemctl", "start", "docker")
    wait_until(lambda: is_ready_leader() and containers_unchanged(before), 60, "all as before")
    run("swarmpy", "service", "scale", "-d", "web=3")
    wait_until(lambda: len(running("web")) == 3, 60, "one more runs")
    assert before.items() <= running("web").items()


def test_switching_unit_to_nftables_fails_no_request() -> None:
    before = running("web")
    set_balancer("nftables")
    with requests():
        run("systemctl", "restart", "swarmpy")
        wait_until(
            lambda: "numgen" in run_in_container_netns("nft", "list", "ruleset"), 60, "nftables balances"
        )
    assert internal_get()
    assert running("web") == before


def test_daemon_logged_no_traceback() -> None:
    log = run("journalctl", "-u", "swarmpy", "-o", "cat", "--no-pager")
    print(log)
    assert "Traceback" not in log


def test_leave_cleans_up_host() -> None:
    run("swarmpy", "leave", "--force")
    wait_until(lambda: not engine("/containers/json"), 60, "no container is left")
    wait_until(lambda: "swarmpy" not in run("nft", "list", "ruleset"), 60, "no rule is left")
    wait_until(lambda: [item.name for item in NETNS.iterdir()] == ["outside"], 60, "no namespace is left")
    assert active("swarmpy")
    assert "swarmpy.standin" not in run("ps", "-eo", "args"), "the standby DNS server has exited"
    assert not run("ip", "-o", "link", "show", "type", "vxlan")
    assert run("docker", "network", "ls", "--format", "{{.Driver}}").split().count("swarmpy") == 0


def test_uninstall_removes_all_files() -> None:
    shutil.rmtree(UNITS / "swarmpy.service.d")
    run("swarmpy", "uninstall")
    Path("/usr/local/bin/swarmpy").unlink()
    places = ["/etc", "/opt", "/root", "/run", "/tmp", "/usr", "/var"]
    not_ours = ["-not", "-name", "swarmpy-load", "-not", "-path", "/run/udev/*"]  # the disk's label
    found = run("find", *places, "-xdev", "-name", "*swarmpy*", *not_ours)
    assert found.split() == []


def test_ipvs_modules_load() -> None:
    kernel.load_modules()
    assert Path("/proc/net/ip_vs").exists()
