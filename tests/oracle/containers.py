"""Follows the containers of a lab from outside, through each Engine's own socket and log files.

Nothing here asks Compose or swarmpy. A container's log stays open, so its last lines are read after its removal.
"""

import json
import os
import signal
from collections import Counter
from contextlib import suppress
from dataclasses import dataclass, field
from pathlib import Path
from typing import IO, Any

from swarmpy import syscalls
from swarmpy.lab import engine_client, nodes
from swarmpy.lab.layout import Lab, Node
from tests.oracle import reports


@dataclass
class Container:
    lab: Lab
    node: Node
    id: str
    project: str
    service: str
    log: IO[bytes]
    state: str = "created"
    events: Counter[str] = field(default_factory=Counter)
    """How often app.sh has printed each of its events, such as `started` or `end`, which ends a report."""
    facts: reports.Facts = field(default_factory=dict)
    """Those of the last report."""
    _text: str = ""
    _is_waiting: bool = False

    @property
    def is_serving(self) -> bool:
        """Whether app.sh runs and handles signals."""
        return self.state == "running" and self._is_waiting

    def request(self, method: str, path: str) -> tuple[int, bytes]:
        socket = nodes.engine_socket(self.lab, self.node)
        return engine_client.request(socket, method, f"/containers/{self.id}/{path}")

    def read(self) -> None:
        """Take in the new lines of the log."""
        while (line := self.log.readline()).endswith(b"\n"):
            text = json.loads(line)["log"].replace("\r\n", "\n")
            self._text += text
            if not text.startswith("@"):
                continue
            event = text[1:].strip()
            self.events[event] += 1
            if event.startswith(("started", "waiting", "stopped", "crashed")):
                self._is_waiting = event == "waiting"
            if event == "started":
                self.facts = {}
            if text == "@end\n":
                namespaces = {str(link.readlink()) for link in self._proc("1/ns").iterdir()}
                self.facts = reports.facts(self._text.removesuffix(text), self.node.name, namespaces)
            self._text = ""
        self.log.seek(-len(line), os.SEEK_CUR)

    def send(self, number: signal.Signals) -> None:
        """Signal the process, if it runs. The Engine would take its own `kill` for an owner's stop."""
        status, body = self.request("GET", "json")
        if status != 200:
            return
        with suppress(FileNotFoundError, ProcessLookupError):
            process = os.open(self._proc(str(json.loads(body)["State"]["Pid"])), os.O_RDONLY)
            try:
                syscalls.pidfd_send_signal(process, number)
            finally:
                os.close(process)

    def _proc(self, path: str) -> Path:
        return Path(f"/proc/{nodes.require_running(self.lab, self.node).pid}/root/proc", path)


class Containers:
    """Every container of a project that a lab has had."""

    def __init__(self, lab: Lab) -> None:
        self._lab = lab
        self._known: dict[str, Container] = {}

    def of(self, project: str) -> list[Container]:
        """Return them in the order in which they were found."""
        return [one for one in self._known.values() if one.project == project]

    def refresh(self) -> None:
        states = {}
        for node in self._lab.members:
            status, body = engine_client.request(
                nodes.engine_socket(self._lab, node), "GET", "/containers/json?all=1"
            )
            assert status == 200, body
            for entry in reversed(json.loads(body)):
                states[entry["Id"]] = entry["State"]
                if entry["Id"] not in self._known:
                    self._add(node, entry)
        for container in self._known.values():
            container.state = states.get(container.id, "removed")
            container.read()

    def _add(self, node: Node, entry: dict[str, Any]) -> None:
        labels, key = entry["Labels"], entry["Id"]
        project, _, service = labels.get("com.docker.swarm.service.name", "").partition("_")
        project = project or labels.get("com.docker.compose.project", "")
        service = service or labels.get("com.docker.compose.service", "")
        with suppress(FileNotFoundError):  # it has not started yet
            log = (self._lab.node_dir(node) / "docker/containers" / key / f"{key}-json.log").open("rb")
            self._known[key] = Container(self._lab, node, key, project, service, log)

    def close(self) -> None:
        for container in self._known.values():
            container.log.close()
