"""Overlay network cases for beside_swarm.py.

Docker Swarm's load balancer requires IPVS, so `python -m tests.qemu --bench` runs these cases in an emulated
machine whose kernel has it. Under emulation only ratios are meaningful, not absolute times.
"""

from __future__ import annotations

import json
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager

from swarmpy.lab import engine_client, nodes
from swarmpy.lab import lab as labs
from swarmpy.lab.layout import CLIENT, Node
from swarmpy.lab.processes import timeout_scale, wait_until
from tests.bench.contenders import WAIT_TIMEOUT, Contender, containers, watch_events
from tests.bench.results import Samples

PORT = 8080
REQUESTS = 400
REPEATS = 3
SERVICES = 20
NETWORK = "bench"
SERVE = "mkdir -p /w && echo version=$V host=$(hostname) >/w/index.html && exec httpd -f -p 80 -h /w"
"""Serves a static file, so a request costs the server one fork."""
CLIENT_SCRIPT = """
import sys, time, urllib.request
url, seconds = sys.argv[1], float(sys.argv[2])
while True:
    try:
        print(urllib.request.urlopen(url, timeout=seconds).read().decode())
        break
    except OSError:
        time.sleep(0.02)
"""


def _spec(name: str, replicas: int, version: int, *, published: bool) -> dict[str, object]:
    ports = [{"TargetPort": 80, "PublishedPort": PORT, "Protocol": "tcp"}] if published else []
    return {
        "TaskTemplate": {
            "ContainerSpec": {
                "Image": "busybox:latest", "Command": ["sh", "-c", SERVE], "Env": [f"V={version}"],
                "StopSignal": "SIGKILL",
            },
            "Networks": [{"Target": NETWORK}],
        },
        "EndpointSpec": {"Mode": "vip", "Ports": ports},
    }  # fmt: skip


@contextmanager
def network(one: Contender) -> Iterator[None]:
    """Create an overlay network for the block. After a failure it stays, until the cluster is dissolved."""
    one.ask(
        one.first, "POST", "/networks/create", {"Name": NETWORK, "Driver": "overlay", "CheckDuplicate": True}
    )
    yield
    one.ask(one.first, "DELETE", f"/networks/{NETWORK}")


def mesh(one: Contender, notes: Samples) -> None:
    """Time a published service from creation to the first response from the last node, then measure it under
    load.
    """
    far = one.lab.members[-1]
    with network(one):
        started = time.monotonic()
        one.create("web", 3, **_spec("web", 3, 1, published=True))
        _run_on_node(
            one,
            CLIENT,
            [],
            "timeout",
            str(60 * timeout_scale()),
            sys.executable,
            "-c",
            CLIENT_SCRIPT,
            f"http://{far.address}:{PORT}/",
            str(5 * timeout_scale()),
        )
        notes.add(
            "published service of 3 tasks: create to first response from another node (s)",
            one.name,
            time.monotonic() - started,
        )
        wait_until(lambda: _running(one, "web") == 3, WAIT_TIMEOUT, "all tasks are running")
        paths = {
            "routing mesh": (CLIENT, [], f"{far.address}:{PORT}"),
            "VIP": (far.name, _namespace(one, far, "web"), f"{_vip(one, 'web')}:80"),
        }
        for path in [*paths] * REPEATS:
            told = _load(one, *paths[path])
            notes.add(f"{path}: new connections/s", one.name, told["sent"] / told["seconds"])
            notes.add(f"{path}: failed requests", one.name, told["failed"])
        notes.add("rolling update under load: failed requests (%)", one.name, _update_under_load(one, far))
        one.remove("web")


def _update_under_load(one: Contender, far: Node) -> float:
    line = labs.node_command(one.lab, one.lab.node(CLIENT), [
        sys.executable, "-m", "swarmpy.lab.load", "--until-eof", "--rate", "20", "--timeout", str(5 * timeout_scale()),
        f"{far.address}:{PORT}",
    ])  # fmt: skip
    pipe = subprocess.PIPE
    with (
        watch_events(one.lab) as watched,
        subprocess.Popen(line, stdin=pipe, stdout=pipe, text=True, env=nodes.environment()) as load,
    ):
        assert load.stdin is not None
        assert load.stdout is not None
        load.stdout.readline()
        one.update("web", lambda spec: spec["TaskTemplate"]["ContainerSpec"].update(Env=["V=2"]))
        watched.wait(lambda: len(watched.times("start", "web")) >= 3)
        watched.wait(lambda: len(watched.times("die", "web")) >= 3)
        time.sleep(2.0)  # failures just after the last change count toward the update
        load.stdin.close()
        told = json.loads(load.stdout.read().splitlines()[-1])
    return 100.0 * float(told["failed"]) / float(told["sent"])


def many(one: Contender, notes: Samples) -> None:
    """Create two-task services on one network and time until the last task starts."""
    names = [f"many-{number}" for number in range(SERVICES)]
    with network(one):
        with watch_events(one.lab) as watched:
            started = time.time()
            for name in names:
                one.create(name, 2, **_spec("", 2, 1, published=False))
            watched.wait(lambda: all(len(watched.times("start", name)) >= 2 for name in names))
        last = max(watched.times("start", name)[1] for name in names)
        notes.add(
            f"{SERVICES} services of 2 tasks on one network, last container (s)", one.name, last - started
        )
        for name in names:
            one.delete(name)
        for name in names:
            wait_until(lambda name=name: not _any(one, name), WAIT_TIMEOUT, "the containers are removed")


def _any(one: Contender, service: str) -> bool:
    return any(containers(one.lab, node, service) for node in one.lab.members)


def _running(one: Contender, service: str) -> int:
    found = [each for node in one.lab.members for each in containers(one.lab, node, service)]
    return sum(each["State"] == "running" for each in found)


def _vip(one: Contender, service: str) -> str:
    known = one.ask(one.first, "GET", f"/services/{service}")
    nets = {each["Id"]: each["Name"] for each in one.ask(one.first, "GET", "/networks")}
    vips = {nets[each["NetworkID"]]: each["Addr"] for each in known["Endpoint"]["VirtualIPs"]}
    return str(vips[NETWORK]).partition("/")[0]


def _namespace(one: Contender, node: Node, service: str) -> list[str]:
    """Return the command prefix that enters the network namespace of the service's container on `node`."""
    found = next(each for each in containers(one.lab, node, service) if each["State"] == "running")
    target = f"/containers/{found['Id']}/json"
    shown = json.loads(engine_client.request(nodes.engine_socket(one.lab, node), "GET", target)[1])
    return ["nsenter", "-t", str(shown["State"]["Pid"]), "-n"]


def _load(one: Contender, node: str, inside: list[str], target: str) -> dict[str, float]:
    done = _run_on_node(
        one, node, inside, sys.executable, "-m", "swarmpy.lab.load", "--requests", str(REQUESTS), "--rate", "0",
        "--timeout", str(5 * timeout_scale()), target,
    )  # fmt: skip
    told: dict[str, float] = json.loads(done.splitlines()[-1])
    return told


def _run_on_node(one: Contender, node: str, inside: list[str], *command: str) -> str:
    done = labs.run_on_node(one.lab, node, [*inside, *command], timeout=WAIT_TIMEOUT)
    assert done.returncode == 0, done.stderr
    return done.stdout


CASES: dict[str, Callable[[Contender, Samples], None]] = {"mesh": mesh, "many-services": many}
