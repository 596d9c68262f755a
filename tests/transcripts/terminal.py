"""An owner's terminal on a simulated cluster with default settings: the real CLI, API, leader and agents."""

import asyncio
import math
import re
from contextlib import chdir, suppress
from functools import partial
from hashlib import sha256
from pathlib import Path

from swarmpy.cli.commands.service import image_registry
from swarmpy.cli.format import progress
from swarmpy.model.streams.bind_sources import Source
from swarmpy.sim.fakes.containers import Behaviour
from swarmpy.sim.fakes.snapshots.restic import frozen_containers
from swarmpy.sim.fakes.terminal import simulated_clients
from swarmpy.sim.fakes.volumes import SimBindSources
from swarmpy.sim.mutants.base import patched
from swarmpy.sim.scenarios.owner import SHORTCUTS, OwnerScenario
from swarmpy.sim.workloads.owner import OWNER

CRASH_LOG = ((0.0, "stderr", "Starting"), (0.0, "stderr", "Fatal error: cannot load the configuration"))


class Terminal(OwnerScenario):
    """An image is a server, unless its tag is `crash`, it is a job, or its tag or its variable STATUS is a status."""

    def __init__(self, folder: Path, script, workers=0):
        super().__init__(1, 1, workers, (), None)
        self.folder, self._script = folder, script
        self.lines = []
        self.serves_before_crash = False
        """Whether an image with the tag `crash` first answers for long enough to be given traffic."""
        self.statuses = {}
        """By service, what it answers whatever its version, as with a broken plugin."""
        for machine in self.sim.machines.values():
            machine.dockerd.behaviour = self._behaviour
            machine.dockerd.on_start = partial(self._on_start, machine)
            machine.dockerd.on_signal = None
            machine.kernel.proxy._status = self._status_of_task

    @property
    def state(self):
        return self._state

    def _behaviour(self, image):
        if ":crash" in image and self.serves_before_crash:
            return Behaviour(runs_for=(1.0, 1.0), exit_code=1, output=CRASH_LOG)
        if ":crash" in image:
            return Behaviour(runs_for=(0.1, 0.1), exit_code=1, output=CRASH_LOG, listen_delay=None)
        if "migrate" in image:
            return Behaviour(runs_for=(1.0, 1.0))
        return Behaviour(application=self)

    def _on_start(self, machine, container):
        machine.volumes.create_mounted(container)
        if container.id not in frozen_containers(machine.program_state):
            for name in container.written_volumes:
                machine.volumes.content[name] = machine.volumes.content.get(name, b"") + b"row\n"

    def start(self, _container):
        return 0.5

    def status(self, container):
        variables = dict(item.split("=", 1) for item in container.config.get("Env") or ())
        return int(variables.get("STATUS") or self.statuses.get(container.name.partition(".")[0], 200))

    def passes_check(self, _container):
        return True

    def _status_of_task(self, task_id):
        every = (one for machine in self.sim.machines.values() for one in machine.dockerd.all_containers)
        container = next(
            (one for one in every if one.name.endswith(task_id) and one.state == "running"), None
        )
        return container and self.status(container)

    def _check(self):
        """Nothing is written in the background."""

    async def main(self):
        self.sim.heal()
        await self._wait_for(self._missing_nodes)
        await self._script(self)

    async def type(self, command, code=0):
        """Run a command, add it to the transcript, and return its output. `code` None allows any."""
        output = await self.run_cli(OWNER, command)
        self.lines += [
            f"$ {command}",
            *output.text.splitlines(),
            *([f"[exit {output.code}]"] if output.code else []),
        ]
        assert code in (None, output.code), f"{command}\n{output.text}"
        return output.text

    def edit(self, old, new, file="compose.yaml"):
        text = (self.folder / file).read_text()
        assert old in text
        (self.folder / file).write_text(text.replace(old, new, 1))
        self.lines.append(f"# {file}: {old} -> {new}")

    async def visit(self, host, node="m1", path="/"):
        with suppress(TimeoutError):
            async with asyncio.timeout(5):
                return (await self.sim.machines[node].kernel.proxy.request(host, path)).status

    @property
    def transcript(self):
        """The lines so far, without what depends on the seed or on the simulator's timing."""
        return without_variation("\n".join(self.lines).replace(str(self.folder), "/PROJECT") + "\n")


def without_variation(text):
    """Replace IDs, times and sizes with placeholders, and drop the lines that a wait prints for each poll."""
    for pattern, name in _VARYING:
        text = re.sub(pattern, name, text)
    return text


def _look_up(_client, image, *_):
    return {"Descriptor": {"digest": f"sha256:{sha256(image.encode()).hexdigest()}"}}


async def _inspect(_sources, path, *, details=True):
    if not path.startswith("/etc/"):
        return Source()
    return Source(kind="file", digest=sha256(path.encode()).hexdigest() if details else "")


_OUTSIDE = [
    (image_registry, "_describe", _look_up),
    (SimBindSources, "inspect", _inspect),
    (progress, "SILENCE", math.inf),
]
"""The registry has every image, and the nodes have no bind source but the files in /etc. A wait prints no lines
about its steps, which would depend on the simulator's timing.
"""
_VARYING = (
    (r"\b(?=[a-z]*\d)(?:[a-z0-9]{25}|[a-z0-9]{12}|[0-9a-f]{64})\b", "ID"),
    (r"\d{4}-\d\d-\d\d[T ]\d\d:\d\d(?::\d\d(?:\.\d+)?)?(?:Z| UTC)?|\b\d\d:\d\d:\d\d\b|\d{8}-\d{6}", "TIME"),
    (r"(?i)(?:less than an?|about an?|\d+) (?:second|minute|hour)s? ago", "AGO"),
    (r"\b\d+(?:\.\d+)? ?(?:s|ms|k?B)\b", "N"),
    (r"(?<=\S)  +", "  "),
    (r"(?m)^(?:overall progress|verify: Waiting|\d+/\d+:).*\n", ""),  # as in Docker, a line for each poll
)


def run(folder, script, workers=0):
    """Run `script(terminal)` in `folder`, and return the terminal."""
    terminal = Terminal(folder, script, workers)
    with simulated_clients(), patched([*SHORTCUTS, *_OUTSIDE]), chdir(folder):
        outcome = terminal.run()
    assert outcome.violation is None, outcome.violation
    return terminal
