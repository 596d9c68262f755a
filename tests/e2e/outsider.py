"""A user who runs commands on the lab's client, outside the cluster."""

import os
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from swarmpy.lab import lab as labs
from swarmpy.lab.layout import CLIENT
from swarmpy.lab.processes import timeout_scale
from tests.e2e.cluster import Cluster, CommandResult

SWARMPY = (sys.executable, "-m", "swarmpy")


class Outsider:
    """Runs commands on the outside client, with nothing but `variables`."""

    def __init__(self, cluster: Cluster, home: Path, token: str, *managers: str) -> None:
        self._lab = cluster.lab
        addresses = ",".join(cluster.lab.node(name).address for name in managers)
        self.variables = {"HOME": str(home), "SWARMPY_HOST": f"tcp://{addresses}", "SWARMPY_TOKEN": token}

    def _command(self, *words: str) -> list[str]:
        inherited = {key: os.environ[key] for key in ("PATH", "PYTHONPATH") if key in os.environ}
        variables = (f"{key}={value}" for key, value in (inherited | self.variables).items())
        return labs.node_command(self._lab, self._lab.node(CLIENT), ["env", "-i", *variables, *words])

    def command(self, *words: str) -> list[str]:
        """Return the command line that runs the swarmpy CLI on the client."""
        return self._command(*SWARMPY, *words)

    def run(self, *words: str, code: int = 0, stdin: str = "", seconds: float = 60) -> CommandResult:
        done = subprocess.run(
            self._command(*words),
            input=stdin,
            capture_output=True,
            text=True,
            timeout=seconds * timeout_scale(),
            check=False,
        )
        assert done.returncode == code, f"{words}: {done.stdout}{done.stderr}"
        return done

    def swarmpy(self, *words: str, code: int = 0, stdin: str = "", seconds: float = 60) -> CommandResult:
        return self.run(*SWARMPY, *words, code=code, stdin=stdin, seconds=seconds)

    @contextmanager
    def following(self, *words: str) -> Iterator[str]:
        """Yield a command's first line. After the block it must fail, without being told to stop."""
        with subprocess.Popen(self._command(*SWARMPY, *words), stdout=subprocess.PIPE, text=True) as process:
            try:
                yield process.stdout.readline()
                assert process.wait(60 * timeout_scale()) == 1
            finally:
                process.kill()
