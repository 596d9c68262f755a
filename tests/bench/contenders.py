"""Common Docker API interface to Docker Swarm and swarmpy clusters on the nodes of a lab."""

import http.client
import json
import os
import signal
import socket
import threading
import time
from abc import ABC, abstractmethod
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any
from urllib.parse import quote

from swarmpy.lab import cluster, engine_client, nodes
from swarmpy.lab import lab as labs
from swarmpy.lab.layout import Lab, Node
from swarmpy.lab.processes import timeout_scale, wait_until

NANO = 1_000_000_000
WAIT_TIMEOUT = 180.0
REPLAY_AFTER = 30.0
"""Seconds without an event."""


class ApiCallError(Exception):
    """The API returned an error status."""


class Contender(ABC):
    """An orchestrator running on the lab's nodes."""

    name = ""
    program = ""
    """The lab's name for the orchestrator process on a node."""
    timeout = 0.0
    """Heartbeat timeout, in heartbeat periods."""

    def __init__(self, lab: Lab) -> None:
        self.lab = lab
        self.image = image_of(lab)

    @abstractmethod
    def form(self) -> None:
        """Form the cluster and wait until every node is ready."""

    @abstractmethod
    def dissolve(self) -> None:
        """Dissolve the cluster and remove its workloads."""

    @abstractmethod
    def socket(self, node: Node) -> Path:
        """Return the path of the node's API socket."""

    def crash(self, node: Node) -> None:
        """Send SIGKILL to the orchestrator process on `node`."""
        labs.kill(self.lab, node, self.program)

    def revive(self, node: Node) -> None:
        """Restart the orchestrator process on `node`."""
        labs.start(self.lab, node, self.program)

    def token(self, role: str) -> str:
        """Return the join token for `role`."""
        tokens: dict[str, str] = self.ask(self.first, "GET", "/swarm")["JoinTokens"]
        return tokens[role.capitalize()]

    def join(self, node: Node, token: str = "") -> None:
        """Join `node` to the cluster, by default with the token for its role."""
        self.ask(node, "POST", "/swarm/join", {
            "ListenAddr": f"{node.address}:2377", "AdvertiseAddr": node.address,
            "RemoteAddrs": [f"{self.first.address}:2377"], "JoinToken": token or self.token(node.role),
        })  # fmt: skip

    @contextmanager
    def losing_after(self, seconds: float) -> Iterator[None]:
        """Set the heartbeat timeout to `seconds` during the block."""
        usual = self.set_heartbeat_timeout(seconds)
        yield
        self._beat(usual)

    def set_heartbeat_timeout(self, seconds: float) -> int:
        """Set the heartbeat timeout, and return the previous heartbeat period in ns."""
        return self._beat(round(seconds / self.timeout * NANO))

    def _beat(self, period: int) -> int:
        """Set the heartbeat period in ns, wait for it to reach all nodes, and return the previous value."""
        known = self.ask(self.first, "GET", "/swarm")
        usual = int(known["Spec"]["Dispatcher"]["HeartbeatPeriod"])
        known["Spec"]["Dispatcher"]["HeartbeatPeriod"] = period
        self.ask(self.first, "POST", f"/swarm/update?version={known['Version']['Index']}", known["Spec"])
        # Nodes receive the period in the next heartbeat response, which cannot be observed.
        time.sleep(usual / NANO + 1)
        return usual

    # ------------------------------------------------------------ the API

    def ask(self, node: Node, method: str, target: str, body: object = None, timeout: float = 60.0) -> Any:
        """Make one API call on a new connection. Raises ApiCallError, OSError or http.client.HTTPException."""
        data = None if body is None else json.dumps(body).encode()
        headers = {"Content-Type": "application/json"}
        status, said = engine_client.request(
            self.socket(node), method, target, data, headers=headers, timeout=timeout
        )
        if status >= 300:
            raise ApiCallError(f"{method} {target}: {status} {said.decode(errors='replace').strip()}")
        return json.loads(said) if said.strip() else None

    @property
    def first(self) -> Node:
        """The default manager for API calls."""
        return self.lab.members[0]

    def leader(self, asked: Node | None = None) -> Node:
        """Wait for a leader and return it."""
        found: list[str] = []

        def look() -> bool:
            found[:] = [
                item["Description"]["Hostname"]
                for item in self.ask(asked or self.first, "GET", "/nodes")
                if (item.get("ManagerStatus") or {}).get("Leader")
            ]
            return bool(found)

        wait_until(look, WAIT_TIMEOUT, "a leader is elected")
        return self.lab.node(found[0])

    def states(self, asked: Node | None = None) -> dict[str, str]:
        """Return node states by hostname."""
        return {item["Description"].get("Hostname", ""): item["Status"]["State"]
                for item in self.ask(asked or self.first, "GET", "/nodes")}  # fmt: skip

    def create(self, name: str, replicas: int, *, asked: Node | None = None, timeout: float = 60.0,
               **spec: object) -> str:  # fmt: skip
        """Create a service of sleeping containers and return its ID."""
        body = spec_of(name, replicas, self.image) | spec
        made = self.ask(asked or self.first, "POST", "/services/create", body, timeout)
        return str(made["ID"])

    def update(self, name: str, change: Callable[[dict[str, Any]], None]) -> None:
        """Apply `change` to the service's spec."""
        known = self.ask(self.first, "GET", f"/services/{name}")
        change(known["Spec"])
        version = known["Version"]["Index"]
        self.ask(self.first, "POST", f"/services/{name}/update?version={version}", known["Spec"])

    def delete(self, name: str) -> None:
        """Delete the service. An emulated manager can miss the API's deadline, so this retries."""

        def is_deleted() -> bool:
            status, _ = engine_client.request(
                self.socket(self.first), "DELETE", f"/services/{name}", timeout=WAIT_TIMEOUT
            )
            return status in (200, 404)

        wait_until(is_deleted, WAIT_TIMEOUT, f"{name} is deleted")

    def remove(self, name: str) -> None:
        """Remove the service and wait until its containers are gone from all Engines."""
        self.delete(name)
        wait_until(
            lambda: not any(containers(self.lab, member, name) for member in self.lab.members),
            WAIT_TIMEOUT,
            name,
        )


def image_of(lab: Lab) -> str:
    """Return the sleeper image by digest, so that Engines use their local copy without contacting a
    registry.
    """
    status, said = engine_client.request(
        nodes.engine_socket(lab, lab.members[0]), "GET", "/images/sleeper:latest/json"
    )
    assert status == 200, said
    return str(json.loads(said)["RepoDigests"][0])


def process_seconds(pid: int) -> float:
    """Return a process's CPU time, which /proc rounds to 10 ms. Raises OSError."""
    return time.clock_gettime((~pid << 3) | 2)  # what clock_getcpuclockid(3) returns


def program_seconds(lab: Lab, program: str, *, without: str = "") -> float:
    """Return the CPU time that a program has used on all nodes."""
    members = [node for node in lab.members if node.name != without]
    return sum(process_seconds(nodes.find_program(lab, node, program).pid) for node in members)


def spec_of(name: str, replicas: int, image: str) -> dict[str, Any]:
    """Return the spec of an idle service that stops immediately."""
    return {
        "Name": name,
        "TaskTemplate": {"ContainerSpec": {"Image": image, "StopSignal": "SIGKILL"}},
        "Mode": {"Replicated": {"Replicas": replicas}},
        "UpdateConfig": {"Parallelism": 2, "Delay": 0, "Monitor": NANO // 1000},
    }


def containers(lab: Lab, node: Node, service: str) -> list[dict[str, Any]]:
    """Return the service's containers on `node`, including stopped ones."""
    if nodes.init_process(lab, node) is None:
        return []
    wanted = quote(json.dumps({"label": [f"com.docker.swarm.service.name={service}"]}))
    _, said = engine_client.request(
        nodes.engine_socket(lab, node), "GET", f"/containers/json?all=1&filters={wanted}"
    )
    found: list[dict[str, Any]] = json.loads(said)
    return found


class DockerSwarm(Contender):
    """Docker Engine's built-in swarm mode."""

    name, program, timeout = "Docker Swarm", "engine", 3.0

    def form(self) -> None:
        first = self.first
        body = {"ListenAddr": f"{first.address}:2377", "AdvertiseAddr": first.address, "Spec": {}}
        self.ask(first, "POST", "/swarm/init", body)
        for node in self.lab.members[1:]:
            self.join(node)
        wait_until(
            lambda: list(self.states().values()) == ["ready"] * len(self.lab.members),
            WAIT_TIMEOUT,
            "all nodes are ready",
        )

    def dissolve(self) -> None:
        for node in reversed(self.lab.members):
            wait_until(lambda node=node: self._has_left(node), WAIT_TIMEOUT, f"{node.name} leaves the swarm")

    def _has_left(self, node: Node) -> bool:
        with suppress(ApiCallError):  # on a slow machine, the Engine stops waiting for its own agent
            self.ask(node, "POST", "/swarm/leave?force=1")
        return bool(self.ask(node, "GET", "/info")["Swarm"]["LocalNodeState"] == "inactive")

    def socket(self, node: Node) -> Path:
        return nodes.engine_socket(self.lab, node)


class Swarmpy(Contender):
    """A swarmpy cluster."""

    name, program, timeout = "swarmpy", "daemon", 0.9
    wrapper: tuple[str, ...] = ()
    """The prefix of the daemons' command lines."""

    def form(self) -> None:
        cluster.bootstrap(self.lab, lambda _line: None, wrapper=self.wrapper)

    def dissolve(self) -> None:
        for node in reversed(self.lab.members):
            self.ask(node, "POST", "/swarm/leave?force=1")
            self.crash(node)

    def socket(self, node: Node) -> Path:
        return nodes.swarmpy_socket(self.lab, node)


def without_live_restore(lab: Lab) -> None:
    """Disable live-restore, which is incompatible with swarm mode. The Engine reloads it on SIGHUP."""
    for node in lab.members:
        path = lab.node_dir(node) / "etc/docker/daemon.json"
        path.write_text(json.dumps(json.loads(path.read_text()) | {"live-restore": False}))
        engine = nodes.find_program(lab, node, "engine")
        assert engine is not None
        os.kill(engine.pid, signal.SIGHUP)
        wait_until(
            lambda node=node: not _live_restore(lab, node), 10, f"live-restore is disabled on {node.name}"
        )


def _live_restore(lab: Lab, node: Node) -> bool:
    _, said = engine_client.request(nodes.engine_socket(lab, node), "GET", "/info")
    return bool(json.loads(said)["LiveRestoreEnabled"])


class EventLog:
    """Container events from the Engines, as (Unix time, event, labels).

    An Engine that gets too little CPU drops events from its streams. `replay` adds those that it remembers.
    """

    def __init__(self, replay: Callable[[EventLog], None]) -> None:
        self.seen: list[tuple[float, str, dict[str, str]]] = []
        self._moved = threading.Condition()
        self._replay = replay

    def add(self, at: float, event: str, labels: dict[str, str]) -> None:
        """Record an event and wake any waiters."""
        with self._moved:
            if (at, event, labels) not in self.seen:
                self.seen.append((at, event, labels))
            self._moved.notify_all()

    def times(self, event: str, service: str) -> list[float]:
        """Return the sorted times of `event` for the containers of `service`."""
        label = "com.docker.swarm.service.name"
        return sorted(
            at for at, what, labels in self.seen if what == event and labels.get(label) == service
        )  # fmt: skip

    def wait(self, enough: Callable[[], bool], seconds: float = WAIT_TIMEOUT) -> None:
        """Wait until `enough` returns true. Raises TimeoutError."""
        end = time.monotonic() + seconds * timeout_scale()
        with self._moved:
            while not enough():
                if time.monotonic() > end:
                    raise TimeoutError(f"timed out waiting for container events: {len(self.seen)} received")
                if not self._moved.wait(REPLAY_AFTER):
                    self._replay(self)


@contextmanager
def watch_events(lab: Lab, asked: list[Node] | None = None) -> Iterator[EventLog]:
    """Collect the Engines' container events during the block."""
    wanted = quote(json.dumps({"type": ["container"], "event": ["start", "die", "destroy"]}))
    since = time.time()

    def replay(watched: EventLog) -> None:
        for node in asked or lab.members:
            target = f"/events?filters={wanted}&since={since:.9f}&until={time.time():.9f}"
            for line in engine_client.request(nodes.engine_socket(lab, node), "GET", target)[1].splitlines():
                _add(watched, line)

    watched, streams = EventLog(replay), []
    for node in asked or lab.members:
        connection = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM)
        connection.connect(str(nodes.engine_socket(lab, node)))
        connection.sendall(f"GET /events?filters={wanted} HTTP/1.1\r\nHost: e\r\n\r\n".encode())
        thread = threading.Thread(target=_listen, args=(connection, watched), daemon=True)
        thread.start()
        streams.append((connection, thread))
    try:
        yield watched
    finally:
        for connection, thread in streams:
            connection.shutdown(socket.SHUT_RDWR)
            thread.join()
            connection.close()


def _add(watched: EventLog, line: bytes) -> None:
    said = json.loads(line)
    watched.add(said["timeNano"] / NANO, said["Action"], said["Actor"]["Attributes"])


def _listen(connection: socket.socket, watched: EventLog) -> None:
    reply = http.client.HTTPResponse(connection)
    try:
        reply.begin()
        while line := reply.readline():
            _add(watched, line)
    except OSError, ValueError, http.client.HTTPException:
        return  # the stream was closed locally, or the node was killed
