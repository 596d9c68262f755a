"""The applications of the owner's scenario: stacks with a database, a migration job and a web service.

The database and the web service append a row to each of their volumes when they start, when they are told to
stop, and once a second. The job writes through the database.
"""

import json
from dataclasses import dataclass, replace
from functools import partial

from swarmpy.sim.checkers.rows import UNACKNOWLEDGED, Ledger
from swarmpy.sim.fakes.containers import Container
from swarmpy.sim.fakes.environment import SimMachine, Simulation
from swarmpy.sim.fakes.snapshots.restic import frozen_containers

GOOD_JOB, BAD_JOB, GOOD_WEB, BAD_WEB = "job", "crash", "app", "misconfigured"
"""Images, whose behaviour is in sim/fakes/containers.py."""
VOLUMES = {"db": ("data",), "web": ("uploads", "index")}


@dataclass(frozen=True, slots=True)
class Code:
    """What a stack's Compose file says."""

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

    @property
    def volumes(self) -> list[str]:
        """The names of its volumes."""
        return [f"{self.name}_{name}" for names in VOLUMES.values() for name in names]

    def compose_file(self, code: Code) -> bytes:
        """Return the file to deploy."""
        mounts = {service: [f"{name}:/{name}" for name in names] for service, names in VOLUMES.items()}
        web = {
            "image": code.web,
            "volumes": mounts["web"],
            "environment": {"SETTING": str(code.setting)},
            "depends_on": {"migrate": {"condition": "service_completed_successfully"}},
        }
        if self.is_routed:
            web["x-routes"] = [f"{self.name.replace('_', '-')}.test,port=80,tls=off"]
        services = {
            "db": {"image": "store:1", "volumes": mounts["db"]},
            "migrate": {"image": code.job, "restart": "no", "depends_on": ["db"]},
            "web": web,
        }
        volumes = {name: None for names in VOLUMES.values() for name in names}
        return json.dumps({"services": services, "volumes": volumes}).encode()


def migration_of(image: str) -> bytes:
    """Return the end of the row that a job's image writes."""
    return f" migrated:{image}".encode()


class Applications:
    """Writes the rows of all machines' containers, and records them in the ledger."""

    def __init__(self, sim: Simulation, ledger: Ledger) -> None:
        self._sim = sim
        self._ledger = ledger
        self._rows = 0
        self.starts: list[tuple[float, str, str]] = []
        """The time, the stack and the image of each start of a container."""
        self.idle_jobs: set[str] = set()
        """The images of the jobs that have run without their database."""
        for machine in sim.machines.values():
            machine.dockerd.on_start = partial(self._on_start, machine)
            machine.dockerd.on_signal = partial(self._write, machine)

    def running(self, stack: str, service: str) -> list[tuple[SimMachine, Container]]:
        """Return the containers of a service that are running."""
        return [
            (machine, container)
            for machine in self._sim.machines.values()
            for container in machine.dockerd.containers.values()
            if container.state == "running" and container.name.startswith(f"{stack}_{service}.")
        ]

    def is_serving(self, stack: str, image: str = GOOD_WEB) -> bool:
        """Return whether the stack's web service runs a good image, or the one that is named."""
        return any(container.image.startswith(image) for _, container in self.running(stack, "web"))

    def home_of(self, volume: str) -> SimMachine | None:
        """Return the machine on which an application writes to the volume."""
        for machine in self._sim.machines.values():
            for container in machine.dockerd.containers.values():
                if container.state == "running" and volume in container.written_volumes:
                    return machine
        return None

    def new_row(self, stack: str, text: bytes = b"") -> bytes:
        """Return a row that no volume has."""
        self._rows += 1
        return b"%b %d%b" % (stack.encode(), self._rows, text)

    def write_rows(self) -> None:
        """Have each container that is not frozen write a row."""
        for machine in self._sim.machines.values():
            for container in machine.dockerd.containers.values():
                self._write(machine, container)

    def _on_start(self, machine: SimMachine, container: Container) -> None:
        stack = _stack_of(container)
        self.starts.append((self._ledger.now, stack, container.image))
        for mount in container.mounts:  # the Engine labels a volume that it creates
            labels = mount.get("VolumeOptions", {}).get("Labels", {})
            machine.volumes.labels.setdefault(mount["Source"], dict(labels))
        if container.written_volumes:
            self._write(machine, container)
            return
        databases = self.running(stack, "db")
        if not databases:
            self.idle_jobs.add(container.image)
        for database in databases:
            self._append(*database, migration_of(container.image))

    def _write(self, machine: SimMachine, container: Container) -> None:
        if container.state != "running" or container.id in frozen_containers(machine.program_state):
            return
        if container.image.startswith(BAD_WEB) and not _is_reached(container.image):
            self._append(machine, container, b" " + UNACKNOWLEDGED)
        elif container.written_volumes:
            container.connections += 1
            self._append(machine, container, b"")

    def _append(self, machine: SimMachine, container: Container, text: bytes) -> None:
        stack = _stack_of(container)
        row = self.new_row(stack, text)
        content = machine.volumes.content
        for name in container.written_volumes:
            self._ledger.read(stack, name, content.get(name, b""))
            content[name] = self._ledger.write(name, row)


def _stack_of(container: Container) -> str:
    return container.name.partition(".")[0].rpartition("_")[0]


def _is_reached(image: str) -> bool:
    """Return whether a client gets through to a web image before it fails, as to every second one."""
    return int(image.rpartition(":")[2]) % 2 == 1
