"""The applications of the owner's scenario: stacks with a database, a migration job, a web service and more.

A server appends a row to each of its mounts when it starts, when it is told to stop, and once a second. The
job writes through the database. To the model, a *volume* is what a stack has at one path of its containers,
such as `acme_data` at /data, whether that is a named volume, a bound folder or an image's `VOLUME`.
"""

import json
from collections.abc import Iterator
from dataclasses import dataclass, replace
from functools import partial
from typing import Any, NamedTuple

from swarmpy.sim.checkers.rows import UNACKNOWLEDGED, Ledger
from swarmpy.sim.fakes.containers import Behaviour, Container
from swarmpy.sim.fakes.environment import SimMachine, Simulation
from swarmpy.sim.fakes.snapshots.restic import frozen_containers

GOOD_JOB, BAD_JOB, GOOD_WEB, BAD_WEB = "job", "crash", "app", "misconfigured"
"""Images, whose behaviour is in sim/fakes/containers.py."""


class Server(NamedTuple):
    """A service that writes to `/NAME` for each of `names`.

    If `image` has no tag, it gets a new tag with each commit.
    """

    image: str
    names: tuple[str, ...]
    replicas: int = 1

    @property
    def has_image_volume(self) -> bool:
        """Whether only its image declares where it writes."""
        return bool(Behaviour.for_image(self.image).volumes)

    @property
    def has_slots(self) -> bool:
        """Whether each of several replicas has a volume of its own."""
        return self.has_image_volume and self.replicas > 1


SERVERS = {
    "db": Server("store:1", ("data",)),
    "web": Server(GOOD_WEB, ("uploads", "index")),
    "backup": Server("archiver:1", ("uploads", "index")),
    "workers": Server("worker", ("queue",), replicas=2),
    "worker": Server("worker", ("queue",)),
    "twin": Server("worker", ("queue",)),
    "mailer": Server("spooler", ("spool",)),
    "mailers": Server("spooler", ("spool",), replicas=2),
}


class Layout(NamedTuple):
    """How a stack is laid out.

    It has the servers besides `db` and `web`, the volume names that are bind-mounted folders, and the update
    order of `web`.
    """

    servers: tuple[str, ...] = ()
    folders: tuple[str, ...] = ()
    order: str = ""


LAYOUTS = (
    Layout(("workers", "mailer"), ("data",)),
    Layout(("worker", "twin"), ("uploads",)),
    Layout(("backup", "mailer")),
    Layout(("mailers",), ("data", "uploads")),
    Layout(("backup",), ("uploads",), "start-first"),
    Layout(("workers", "mailers")),
    Layout(("mailer",), ("data", "uploads"), "start-first"),
    Layout(("backup", "worker", "twin"), order="start-first"),
    Layout(("workers",), ("uploads",)),
    Layout(("backup", "mailers"), ("data",)),
    Layout(),
)
"""By seed."""


@dataclass(frozen=True, slots=True)
class Code:
    """The content of a commit. `job` and `web` are images."""

    job: str = f"{GOOD_JOB}:1"
    web: str = f"{GOOD_WEB}:1"
    setting: int = 0

    @property
    def is_good(self) -> bool:
        """Whether its release succeeds."""
        return self.job.startswith(GOOD_JOB) and self.web.startswith(GOOD_WEB)

    def with_images(self, version: int, job: str = GOOD_JOB, web: str = GOOD_WEB) -> Code:
        """Return the code of a new commit."""
        return replace(self, job=f"{job}:{version}", web=f"{web}:{version}")


@dataclass(frozen=True, slots=True)
class Shop:
    """A stack, and the user who looks after it. With `is_routed`, its web service gets checkpoints."""

    name: str
    user: str
    is_routed: bool
    layout: Layout

    @property
    def servers(self) -> dict[str, Server]:
        """Its servers, by service."""
        return {service: SERVERS[service] for service in ("db", "web", *self.layout.servers)}

    @property
    def volumes(self) -> list[str]:
        """The names of all the volumes that the stack keeps rows in."""
        return list(dict.fromkeys(one for service in self.servers for one in self.volumes_of(service)))

    @property
    def folders(self) -> dict[str, str]:
        """By volume name, the host paths of the volumes that are bind-mounted folders."""
        return {f"{self.name}_{name}": f"/srv/{self.name}/{name}" for name in self.layout.folders}

    def volumes_of(self, service: str) -> list[str]:
        """Return the volumes that a service writes to."""
        server = SERVERS[service]
        slots = range(1, server.replicas + 1) if server.has_slots else [""]
        return [f"{self.name}_{name}{slot}" for name in server.names for slot in slots]

    def compose_file(self, code: Code) -> bytes:
        """Return the file to deploy."""
        services: dict[str, Any] = {"migrate": {"image": code.job, "restart": "no", "depends_on": ["db"]}}
        volumes: dict[str, None] = {}
        for key, server in self.servers.items():
            service = services[key] = {"image": server.image, "deploy": {"replicas": server.replicas}}
            if ":" not in server.image:
                service["image"] += code.web[code.web.index(":") :]
                service["depends_on"] = {"migrate": {"condition": "service_completed_successfully"}}
            if not server.has_image_volume:
                sources = {name: self.folders.get(f"{self.name}_{name}", name) for name in server.names}
                service["volumes"] = [f"{source}:/{name}" for name, source in sources.items()]
                volumes |= dict.fromkeys(name for name in server.names if name not in self.layout.folders)
        web = services["web"]
        web |= {"image": code.web, "environment": {"SETTING": str(code.setting)}}
        if self.layout.order:
            web["deploy"]["update_config"] = {"order": self.layout.order}
        if self.is_routed:
            web["x-routes"] = [f"{self.name.replace('_', '-')}.test,port=80,tls=off"]
        return json.dumps({"services": services, "volumes": volumes}).encode()


def migration_of(image: str) -> bytes:
    """Return the end of the row that a job's image writes."""
    return f" migrated:{image}".encode()


class _Mount(NamedTuple):
    """A container's mount of one of the model's volumes. `source` is the Engine's name for it, or a path."""

    machine: SimMachine
    container: Container
    volume: str
    source: str


class Applications:
    """Writes the rows of all machines' containers, records them in the ledger, and checks each start."""

    def __init__(self, sim: Simulation, ledger: Ledger) -> None:
        self._sim = sim
        self._ledger = ledger
        self._rows = 0
        self._latest: dict[str, _Mount] = {}
        """By volume, its mount in the container that has started last."""
        self.starts: list[tuple[float, str, str]] = []
        """The time, the stack and the image of each start of a container."""
        self.idle_jobs: set[str] = set()
        """The images of the jobs that have run without their database."""
        self.is_disturbed = False
        """Whether a fault has struck since the cluster was last at rest."""
        for machine in sim.machines.values():
            machine.dockerd.on_start = partial(self._on_start, machine)
            machine.dockerd.on_signal = partial(self._write, machine)

    def running(self, prefix: str = "") -> list[tuple[SimMachine, Container]]:
        """Return the running containers whose names begin with `prefix`, each with its machine."""
        return [
            (machine, container)
            for machine in self._sim.machines.values()
            for container in machine.dockerd.containers.values()
            if container.state == "running" and container.name.startswith(prefix)
        ]

    def is_serving(self, stack: str, image: str = GOOD_WEB) -> bool:
        """Return whether the stack's web service runs a good image, or the one that is named."""
        return any(container.image.startswith(image) for _, container in self.running(f"{stack}_web."))

    def home_of(self, volume: str) -> SimMachine | None:
        """Return the machine on which an application writes to the volume."""
        return next((one.machine for one in self._writers(volume)), None)

    def source_of(self, volume: str) -> str:
        """Return the name or the path by which commands know the volume."""
        return self._latest[volume].source

    def new_row(self, stack: str, text: bytes = b"") -> bytes:
        """Return a row that no volume has."""
        self._rows += 1
        return b"%b %d%b" % (stack.encode(), self._rows, text)

    def write_rows(self) -> None:
        """Have each container that is not frozen write a row."""
        for machine, container in self.running():
            self._write(machine, container)

    def _writers(self, volume: str) -> Iterator[_Mount]:
        return (one for pair in self.running() for one in _mounts_of(*pair) if one.volume == volume)

    def _on_start(self, machine: SimMachine, container: Container) -> None:
        stack, service, _ = _parse_name(container)
        self.starts.append((self._ledger.now, stack, container.image))
        machine.volumes.create_mounted(container)
        if service in SERVERS:
            for mount in _mounts_of(machine, container):
                self._check_start(mount, SERVERS[service])
                self._latest[mount.volume] = mount
            self._write(machine, container)
            return
        databases = self.running(f"{stack}_db.")
        if not databases:
            self.idle_jobs.add(container.image)
        for database in databases:
            self._append(*database, migration_of(container.image))

    def _check_start(self, new: _Mount, server: Server) -> None:
        """Check the volume's other writers. The ledger checks the rows that the new one finds."""
        last = self._latest.get(new.volume, new)
        if server.has_slots and last.machine is not new.machine and self.is_disturbed:
            self._ledger.abandoned.add(new.volume)
        if new.volume in self._ledger.abandoned:
            return
        for old in (one for one in self._writers(new.volume) if one.container is not new.container):
            text = f"{new.container.name} has started on {new.volume} beside {old.container.name}"
            if (old.machine, old.source) != (new.machine, new.source):
                self._sim.report_violation("one-folder", f"{text}, which has another copy")
            if server.replicas == 1 and _parse_name(old.container) == _parse_name(new.container):
                self._sim.report_violation("one-version", text)

    def _write(self, machine: SimMachine, container: Container) -> None:
        if container.id in frozen_containers(machine.program_state):
            return
        if container.image.startswith(BAD_WEB) and not _is_reached(container.image):
            self._append(machine, container, b" " + UNACKNOWLEDGED)
        else:
            container.connections += 1
            self._append(machine, container, b"")

    def _append(self, machine: SimMachine, container: Container, text: bytes) -> None:
        stack = _parse_name(container)[0]
        for mount in _mounts_of(machine, container):
            disk = machine.volumes.disk_of(mount.source)
            content = disk.get(mount.source, b"")
            row = self.new_row(stack, text)
            disk[mount.source] = content + row + b"\n"
            if mount.volume not in self._ledger.abandoned:
                self._ledger.read(stack, mount.volume, content)
                self._ledger.write(mount.volume, row)


def _parse_name(container: Container) -> tuple[str, str, str]:
    """Return the container's stack, its service's name in the file, and its slot."""
    name, slot, *_ = container.name.split(".")
    stack, _, service = name.rpartition("_")
    return stack, service, slot


def _mounts_of(machine: SimMachine, container: Container) -> Iterator[_Mount]:
    stack, service, slot = _parse_name(container)
    for mount in container.mounts:
        volume = f"{stack}_{mount['Target'][1:]}{slot if SERVERS[service].has_slots else ''}"
        yield _Mount(machine, container, volume, mount["Source"])


def _is_reached(image: str) -> bool:
    """Return whether a client reaches a bad web image before it fails. That is so for odd versions."""
    return int(image.rpartition(":")[2]) % 2 == 1
