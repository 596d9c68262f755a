"""Lab nodes without a cluster: Engines, networking, power loss and cleanup."""

import os
import subprocess
import threading
from collections.abc import Iterator
from pathlib import Path

import pytest

from swarmpy.lab import cgroups, engine_client
from swarmpy.lab import lab as labs
from swarmpy.lab.layout import Lab
from swarmpy.lab.processes import wait_until

pytestmark = [pytest.mark.full, pytest.mark.lab, pytest.mark.timeout(120)]


@pytest.fixture
def two(pair: Lab) -> Iterator[Lab]:
    """The two-node lab, restored after the test."""
    yield pair
    for row in labs.status(pair):
        if row["state"] == "down":
            labs.start(pair, pair.node(row["node"]), "node")
    labs.heal(pair)


def engine(lab: Lab, node: str, *words: str) -> str:
    host = labs.shell_exports(lab, lab.node(node))["ENGINE_HOST"]
    done = subprocess.run(["docker", "-H", host, *words], capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stderr
    return done.stdout


def start_paused(lab: Lab, node: str) -> str:
    container = engine(lab, node, "run", "-d", "registry:5000/sleeper:latest").strip()
    engine(lab, node, "pause", container)
    return container


def can_ping(lab: Lab, source: str, target: str) -> bool:
    return labs.run_on_node(lab, source, ["busybox", "ping", "-c1", "-W1", target]).returncode == 0


def delivers(lab: Lab, source: str, target: str) -> bool:
    """Return whether packets from `source` reach `target`, regardless of the return path."""
    counter = [
        "sh",
        "-c",
        "awk '/^IpExt|^Ip:/ && $2 ~ /^[0-9]/ {print}' /proc/net/snmp; grep Icmp: /proc/net/snmp",
    ]

    def echoes() -> int:
        names, values = (
            line.split()
            for line in labs.run_on_node(lab, target, counter).stdout.splitlines()
            if "Icmp:" in line
        )
        return int(values[names.index("InEchos")])

    before = echoes()
    can_ping(lab, source, target)
    return echoes() > before


def test_containers_run_on_either_engine(two: Lab) -> None:
    for node in ("m1", "w1"):
        said = engine(two, node, "run", "--rm", "registry:5000/busybox:latest", "echo", f"hello from {node}")
        assert said == f"hello from {node}\n"
        assert engine(two, node, "info", "--format", "{{.Name}}") == f"{node}\n"


def test_nodes_reach_each_other_by_name(two: Lab) -> None:
    assert can_ping(two, "m1", "w1")
    assert can_ping(two, "w1", "m1")
    assert can_ping(two, "c1", "m1")


def test_one_way_partition_blocks_one_direction_and_heals(two: Lab) -> None:
    assert can_ping(two, "m1", "w1")
    labs.partition(two, ["m1"], ["w1"], one_way=True)
    assert not can_ping(two, "m1", "w1")
    assert not delivers(two, "m1", "w1")
    assert delivers(two, "w1", "m1")
    assert can_ping(two, "w1", "r1")
    labs.heal(two)
    assert can_ping(two, "m1", "w1")


def test_containers_restart_after_power_loss(two: Lab) -> None:
    words = ["--restart", "always", "--name", "keeper", "registry:5000/sleeper:latest"]
    engine(two, "w1", "run", "-d", *words)
    labs.kill(two, two.node("w1"), "node")
    assert not can_ping(two, "m1", "w1")
    assert next(row for row in labs.status(two) if row["node"] == "w1")["state"] == "down"
    labs.start(two, two.node("w1"), "node")
    assert can_ping(two, "m1", "w1")
    running = ["ps", "--filter", "name=keeper", "--format", "{{.Names}}"]
    wait_until(lambda: engine(two, "w1", *running) == "keeper\n", 30, "the container runs again")
    engine(two, "w1", "rm", "-f", "keeper")


def test_a_node_with_a_paused_container_loses_power_and_starts_again(two: Lab) -> None:
    container = start_paused(two, "w1")
    labs.kill(two, two.node("w1"), "node")
    labs.start(two, two.node("w1"), "node")
    engine(two, "w1", "rm", "-f", container)


def test_up_pushes_one_image_at_a_time(monkeypatch: pytest.MonkeyPatch) -> None:
    """The registry occasionally fails concurrent pushes of web:1 and web:2, which share their layers."""
    push, pushing = engine_client.push_image, threading.Lock()

    def push_alone(*args: object, **options: object) -> None:
        assert pushing.acquire(blocking=False)
        push(*args, **options)
        pushing.release()

    monkeypatch.setattr(engine_client, "push_image", push_alone)
    lab = labs.up(f"pushes-{os.getpid()}", print, managers=1, workers=0, with_cluster=False, owned=True)
    labs.down(lab.name, print)


def test_down_leaves_nothing() -> None:
    spaces, mounts = namespaces(), Path("/proc/self/mountinfo").read_text()
    name = f"brief-{os.getpid()}"
    lab = labs.up(name, print, managers=1, workers=0, with_cluster=False, owned=True)
    try:
        engine(lab, "m1", "run", "-d", "registry:5000/sleeper:latest")
        start_paused(lab, "m1")
        assert cmdlines_mentioning(lab.folder)
        held = namespaces_of(lab)
        assert held.isdisjoint(spaces)
    finally:
        labs.down(name, print)
    wait_until(lambda: not cmdlines_mentioning(lab.folder), 10, "no process of the lab is left")
    wait_until(lambda: held.isdisjoint(namespaces()), 10, "no namespace of the lab is left")
    assert not lab.folder.exists()
    assert str(lab.folder) not in Path("/proc/self/mountinfo").read_text()
    assert str(lab.folder) not in mounts
    assert not [tree for tree in cgroups.list_hierarchies() if tree.process_dir(lab.cgroup).exists()]


def cmdlines_mentioning(folder: Path) -> list[str]:
    """Return the host command lines that mention `folder`."""
    return [line for line in read_proc_files("cmdline") if str(folder).encode() in line]


def read_proc_files(part: str) -> list[bytes]:
    lines = []
    for entry in Path("/proc").iterdir():
        if entry.name.isdigit():
            try:
                lines.append((entry / part).read_bytes())
            except FileNotFoundError, ProcessLookupError:
                continue
    return lines


def namespaces() -> set[str]:
    """Return the network namespaces of all host processes."""
    found = set()
    for entry in Path("/proc").iterdir():
        if entry.name.isdigit():
            try:
                found.add(os.readlink(entry / "ns/net"))
            except FileNotFoundError, ProcessLookupError, PermissionError:
                continue
    return found


def namespaces_of(lab: Lab) -> set[str]:
    inside = ["readlink", "/proc/self/ns/net"]
    return {labs.run_on_node(lab, node.name, inside).stdout.strip() for node in lab.nodes}
