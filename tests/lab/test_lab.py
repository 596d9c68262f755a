"""A lab without a cluster: nodes, networking, partitions, kill and start, and cleanup."""

import json
import os
import re
import signal
import subprocess
import sys
import threading
from collections.abc import Iterator
from contextlib import ExitStack, suppress
from pathlib import Path

import pytest

from swarmpy.lab import cgroups, engine_client, layout, nodes
from swarmpy.lab import lab as labs
from swarmpy.lab.errors import LabError
from swarmpy.lab.layout import Lab
from tests.e2e.cluster import wait_until

pytestmark = [pytest.mark.lab, pytest.mark.timeout(180)]


def lab_command(*words: str) -> list[str]:
    return [sys.executable, "-m", "swarmpy", "lab", *words]


def leftovers(name: str) -> list[str]:
    """Return the lab's leftover processes, cgroups, mounts and files."""
    found = []
    home = str(layout.root_dir() / name)
    for entry in Path("/proc").iterdir():
        if not entry.name.isdigit() or int(entry.name) == os.getpid():
            continue
        try:
            words = (entry / "cmdline").read_bytes().decode(errors="replace")
            space = (entry / "mountinfo").read_text()
        except FileNotFoundError, ProcessLookupError, OSError:
            continue  # the process exited
        if home in words or home in space:
            found.append(f"process {entry.name}: {words}")
    found += [str(path) for path in Path("/sys/fs/cgroup").glob(f"**/swarmpy-lab/{name}")]
    found += [line for line in Path("/proc/self/mountinfo").read_text().splitlines() if home in line]
    if Path(home).exists():
        found.append(home)
    return found


def links() -> set[str]:
    return {path.name for path in Path("/sys/class/net").iterdir()}


def named_namespaces() -> str:
    return subprocess.run(["ip", "netns"], check=True, capture_output=True, text=True).stdout


@pytest.fixture(scope="module")
def lab() -> Iterator[Lab]:
    name = f"t{os.getpid()}"
    before = (links(), named_namespaces())
    made = labs.up(name, print, managers=1, workers=1, with_cluster=False, owned=True)
    try:
        yield made
    finally:
        labs.down(name, print)
    assert leftovers(name) == []
    assert (links(), named_namespaces()) == before


@pytest.fixture(autouse=True)
def whole(lab: Lab) -> Iterator[None]:
    """Restore all nodes and links after each test, since tests run in any order."""
    yield
    labs.heal(lab)
    for node in lab.members:
        if nodes.init_process(lab, node) is None:
            labs.start(lab, node, "node")
        elif nodes.find_program(lab, node, "engine") is None:
            labs.start(lab, node, "engine")
        for container in engine(lab, node.name, "ps", "-aq").split():
            engine(lab, node.name, "rm", "-f", container)


def output_of(lab: Lab, node: str, *words: str) -> str:
    done = labs.run_on_node(lab, node, words)
    assert done.returncode == 0, done.stderr
    return done.stdout.strip()


def can_ping(lab: Lab, near: str, far: str) -> bool:
    words = ["busybox", "ping", "-c1", "-W1", lab.node(far).address]
    return labs.run_on_node(lab, near, words).returncode == 0


LISTEN = """
import socket
s = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
s.bind(("0.0.0.0", 9999))
s.settimeout(1.5)
print("listening", flush=True)
s.recv(9)
"""


def delivers(lab: Lab, near: str, far: str) -> bool:
    """Return whether a datagram from `near` reaches `far`, regardless of the return path."""
    listener = subprocess.Popen(
        labs.node_command(lab, lab.node(far), [sys.executable, "-c", LISTEN]),
        stdout=subprocess.PIPE,
        stderr=subprocess.DEVNULL,
        env=nodes.environment(),
    )
    assert listener.stdout is not None
    assert listener.stdout.readline() == b"listening\n"
    address = (lab.node(far).address, 9999)
    send = f"import socket; socket.socket(2, 2).sendto(b'x', {address})"
    output_of(lab, near, sys.executable, "-c", send)
    listener.communicate(timeout=10)
    return listener.returncode == 0


def engine(lab: Lab, node: str, *words: str) -> str:
    return output_of(lab, node, "docker", *words)


def run_container(lab: Lab, node: str, name: str, image: str = "sleeper") -> str:
    engine(lab, node, "run", "-d", "--name", name, "-p", "8080:80", image)
    return engine(lab, node, "inspect", "-f", "{{.State.Pid}} {{.State.Running}}", name)


def start_paused(lab: Lab, node: str) -> str:
    container = engine(lab, node, "run", "-d", "sleeper")
    engine(lab, node, "pause", container)
    return container


def test_each_node_has_its_own_engine_and_the_same_images(lab: Lab) -> None:
    seen = []
    for node in lab.members:
        form = "{{.Repository}}:{{.Tag}} {{.ID}} {{.Digest}}"
        rows = engine(lab, node.name, "images", "--no-trunc", "--digests", "--format", form)
        seen.append(sorted(row for row in rows.splitlines() if not row.startswith("registry:5001")))
        run_container(lab, node.name, f"only-on-{node.name}")
        assert engine(lab, node.name, "ps", "--format", "{{.Names}}") == f"only-on-{node.name}"
        assert output_of(lab, node.name, "hostname") == node.name
    assert len(seen[0]) == 4
    assert seen[0] == seen[1]


def test_web_container_serves_its_version_to_external_client(lab: Lab) -> None:
    run_container(lab, "w1", "web", "web:2")
    fetch = ["busybox", "wget", "-qO-", f"http://{lab.node('w1').address}:8080/"]
    wait_until(lambda: labs.run_on_node(lab, "c1", fetch).returncode == 0, 15, "web listens")
    page = output_of(lab, "c1", *fetch)
    assert page.startswith("version=2 host=")
    assert f"client={lab.node('c1').address}" in page
    engine(lab, "w1", "stop", "web")
    assert engine(lab, "w1", "inspect", "-f", "{{.State.ExitCode}}", "web") == "0", "it ignored SIGTERM"


def test_registries_serve_plain_names_and_enforce_auth(lab: Lab) -> None:
    assert "Status:" in engine(lab, "m1", "pull", "web:1")
    labs.run_on_node(lab, "m1", ["docker", "logout", "registry:5001"])
    assert labs.run_on_node(lab, "m1", ["docker", "pull", "registry:5001/web:1"]).returncode != 0
    user, word = layout.AUTH_REGISTRY_USER, layout.AUTH_REGISTRY_PASSWORD
    config = ["docker", "--config", "/run/docker-test"]
    output_of(lab, "m1", *config, "login", "-u", user, "-p", word, "registry:5001")
    output_of(lab, "m1", *config, "pull", "registry:5001/web:1")


def test_unknown_address_is_rejected_immediately(lab: Lab) -> None:
    done = labs.run_on_node(lab, "m1", ["busybox", "wget", "-qO-", "http://192.0.2.77/"])
    assert done.returncode
    assert re.search("unreachable|No route to host", done.stderr), "it was dropped, not refused"


def test_partition_blocks_both_directions_and_heals(lab: Lab) -> None:
    assert can_ping(lab, "m1", "w1")
    labs.partition(lab, ["w1"], [], one_way=False)
    assert not can_ping(lab, "m1", "w1")
    assert not can_ping(lab, "w1", "m1")
    assert can_ping(lab, "c1", "w1"), "only the named nodes are cut off"
    labs.heal(lab)
    wait_until(lambda: can_ping(lab, "m1", "w1"), 10, "m1 reaches w1")  # ARP retries only once a second


@pytest.mark.full
def test_one_way_partition_drops_only_outbound_traffic(lab: Lab) -> None:
    for near, far in (("m1", "w1"), ("w1", "m1"), ("c1", "m1")):
        output_of(lab, near, "busybox", "ping", "-c1", "-W1", far)  # by name; it also fills the ARP caches
    labs.partition(lab, ["w1"], ["m1"], one_way=True)
    assert delivers(lab, "m1", "w1")
    assert not delivers(lab, "w1", "m1")
    assert not can_ping(lab, "w1", "m1")
    assert can_ping(lab, "m1", "r1")
    labs.heal(lab)
    assert can_ping(lab, "w1", "m1")


@pytest.mark.full
def test_partition_survives_node_restart(lab: Lab) -> None:
    labs.partition(lab, ["w1"], ["m1"], one_way=False)
    labs.kill(lab, lab.node("w1"), "node")
    labs.start(lab, lab.node("w1"), "node")
    assert not can_ping(lab, "m1", "w1")
    labs.heal(lab)
    wait_until(lambda: can_ping(lab, "m1", "w1"), 10, "m1 reaches w1")  # ARP retries only once a second


@pytest.mark.full
def test_container_survives_engine_kill(lab: Lab) -> None:
    before = run_container(lab, "w1", "survivor")
    labs.kill(lab, lab.node("w1"), "engine")
    with pytest.raises(LabError, match="the engine of node w1 is not running"):
        labs.kill(lab, lab.node("w1"), "engine")
    labs.start(lab, lab.node("w1"), "engine")
    after = engine(lab, "w1", "inspect", "-f", "{{.State.Pid}} {{.State.Running}}", "survivor")
    assert after == before


@pytest.mark.full
def test_killed_node_restarts_with_its_data(lab: Lab) -> None:
    run_container(lab, "m1", "memory")
    engine(lab, "m1", "run", "-d", "--restart", "always", "--name", "keeper", "sleeper")
    paused = start_paused(lab, "m1")
    before = engine(lab, "m1", "info", "-f", "{{.ID}}")
    labs.kill(lab, lab.node("m1"), "node")
    assert not can_ping(lab, "w1", "m1")
    assert next(row for row in labs.status(lab) if row["node"] == "m1")["state"] == "down"
    with pytest.raises(LabError, match=r"node m1 .* is down; .*lab start m1"):
        labs.run_on_node(lab, "m1", ["true"])
    labs.start(lab, lab.node("m1"), "node")
    assert can_ping(lab, "w1", "m1")
    assert engine(lab, "m1", "info", "-f", "{{.ID}}") == before
    assert engine(lab, "m1", "inspect", "-f", "{{.State.Running}}", "memory") == "false"
    running = ["ps", "--filter", "name=keeper", "--format", "{{.Names}}"]
    wait_until(lambda: engine(lab, "m1", *running) == "keeper", 30, "the container runs again")
    engine(lab, "m1", "rm", "-f", paused)


def test_lab_cli(lab: Lab) -> None:
    def words(*args: str) -> subprocess.CompletedProcess[str]:
        line = lab_command(*args[:1], "--name", lab.name, *args[1:])
        return subprocess.run(line, check=False, capture_output=True, text=True)

    assert words("exec", "w1", "--", "hostname").stdout == "w1\n"
    assert words("exec", "w1", "--", "sh", "-c", "exit 7").returncode == 7
    env = words("env", "w1").stdout
    assert f"export NODE_ADDR={lab.node('w1').address}\n" in env
    host = next(line for line in env.splitlines() if line.startswith("export ENGINE_HOST="))
    client = ["docker", "-H", host.partition("=")[2], "info", "-f", "{{.Name}}"]
    assert subprocess.run(client, capture_output=True, text=True, check=True).stdout == "w1\n"
    assert words("partition", "w1", "--from", "m1", "--one-way").stdout == "blocked: w1 -> m1\n"
    assert "blocked: w1 -> m1" in words("status").stdout
    assert words("heal").returncode == 0
    refused = words("exec", "w9", "--", "true")
    assert (refused.returncode, refused.stdout) == (1, "")
    assert "has no node 'w9'; its nodes are" in refused.stderr
    taken = words("up", "--no-cluster")
    assert taken.returncode == 1
    assert f"lab {lab.name} already exists" in taken.stderr


@pytest.mark.full
def test_interrupted_up_leaves_nothing() -> None:
    name = f"i{os.getpid()}"
    line = lab_command("up", "--no-cluster", "--managers", "1", "--workers", "0", "--name", name)
    process = subprocess.Popen(line, stderr=subprocess.PIPE, text=True, start_new_session=True)
    assert process.stderr is not None
    for text in process.stderr:
        if "external client" in text:
            os.killpg(process.pid, signal.SIGINT)
            break
    rest = process.communicate(timeout=60)[1]
    assert process.returncode == 130, rest
    assert leftovers(name) == []


@pytest.mark.full
def test_down_cleans_up_after_killed_up() -> None:
    name = f"k{os.getpid()}"
    line = lab_command("up", "--no-cluster", "--managers", "1", "--workers", "0", "--name", name)
    process = subprocess.Popen(line, stderr=subprocess.PIPE, text=True, start_new_session=True)
    assert process.stderr is not None
    for text in process.stderr:
        if "external client" in text:
            os.killpg(process.pid, signal.SIGKILL)
            break
    process.communicate(timeout=60)
    done = subprocess.run(lab_command("down", "--name", name), check=False, capture_output=True, text=True)
    assert done.returncode == 0, done.stderr
    assert leftovers(name) == []
    again = subprocess.run(lab_command("down", "--name", name), check=False, capture_output=True, text=True)
    assert again.returncode == 1
    assert f"lab {name} not found" in again.stderr


@pytest.fixture
def single_pushes(monkeypatch: pytest.MonkeyPatch) -> None:
    """Fail concurrent pushes, as the registry occasionally does for web:1 and web:2, which share their layers."""
    push, pushing = engine_client.push_image, threading.Lock()

    def push_alone(*args: object, **options: object) -> None:
        assert pushing.acquire(blocking=False)
        push(*args, **options)
        pushing.release()

    monkeypatch.setattr(engine_client, "push_image", push_alone)


def namespaces_in_use() -> set[int]:
    """Return the network namespaces of all host processes."""
    found = set()
    for path in Path("/proc").glob("[0-9]*"):
        with suppress(FileNotFoundError, ProcessLookupError, PermissionError):
            found.add((path / "ns/net").stat().st_ino)
    return found


def hold_namespaces(lab: Lab, stack: ExitStack) -> set[int]:
    """Return the nodes' network namespaces, and keep them open so that no other lab gets their numbers."""
    paths = [Path(f"/proc/{nodes.require_running(lab, node).pid}/ns/net") for node in lab.nodes]
    return {os.fstat(stack.enter_context(path.open("rb")).fileno()).st_ino for path in paths}


@pytest.mark.full
@pytest.mark.usefixtures("single_pushes")
def test_a_second_lab_coexists_and_leaves_nothing(lab: Lab) -> None:
    """Creating a lab also removes one orphaned by a killed test run."""
    left = layout.create(f"left-{os.getpid()}", 1, 0, cluster=False, owner=(os.getpid(), 1))
    other = labs.up(f"o{os.getpid()}", print, managers=1, workers=0, with_cluster=False, owned=True)
    with ExitStack() as stack:
        try:
            assert not left.folder.exists()
            assert other.subnet != lab.subnet
            assert json.loads(engine(other, "m1", "info", "-f", "{{json .Name}}")) == "m1"
            assert engine(other, "m1", "run", "--rm", "registry:5000/busybox", "echo", "hello") == "hello"
            engine(other, "m1", "run", "-d", "sleeper")
            start_paused(other, "m1")
            assert any(one.startswith("process") for one in leftovers(other.name))
            held = hold_namespaces(other, stack)
            assert held <= namespaces_in_use()
        finally:
            labs.down(other.name, print)
        wait_until(lambda: not leftovers(other.name), 10, "nothing of the lab is left")
        wait_until(lambda: held.isdisjoint(namespaces_in_use()), 10, "no process is in its namespaces")
    assert not [tree for tree in cgroups.list_hierarchies() if tree.process_dir(other.cgroup).exists()]
    assert can_ping(lab, "m1", "w1")
    assert engine(lab, "m1", "info", "-f", "{{.Name}}") == "m1"
