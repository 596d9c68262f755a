"""A node's machine: a root shell that is opened again after a reboot or a lost connection."""

import socket
import sys
from collections.abc import Callable, Sequence
from contextlib import ExitStack, suppress
from pathlib import Path
from typing import Any

from swarmpy.cli.commands.node.add import SWARMPY, daemon_info
from swarmpy.cli.format.output import echo_lines
from swarmpy.cli.parser.definitions import CommandError
from swarmpy.cli.ssh.shell import RemoteShell, local_root_shell, root_shell
from swarmpy.client.ssh.address import SshAddress
from swarmpy.features.maintenance.cli.api import wait_until

_BOOT_ID = "/proc/sys/kernel/random/boot_id"
_STEP_LOCK = "/run/swarmpy-maintenance.lock"
_STEP = f'set -o pipefail; flock --close {_STEP_LOCK} "$@" 2>&1 | {{ cat; cat >/dev/null; }}'
"""A daemon that the step starts does not inherit the lock. The second `cat` outlasts the output's reader."""
_WHY_BUSY = f"""
if [ -e {_STEP_LOCK} ] && ! flock --nonblock {_STEP_LOCK} true; then
    echo "a command that was started earlier is still running"
elif [ "$(systemctl is-system-running 2>&1)" = stopping ]; then
    echo "it is shutting down"
fi
"""


class Machine:
    """The machine at `address`, or this one if that is None. Methods raise CommandError."""

    def __init__(self, name: str, address: SshAddress | None) -> None:
        self.name = name
        self._address = address
        self._session = ExitStack()
        self._shell: RemoteShell | None = None
        self._password = ""

    def shell(self, *, quiet: bool = False) -> RemoteShell:
        """Return a working shell. `quiet` is for a machine that is expected not to answer yet."""
        if self._shell is not None:
            with suppress(CommandError):
                self._shell.run(["true"])
                return self._shell
        self.close()
        self._shell = self._session.enter_context(
            root_shell(self._address, password=self._password, quiet=quiet)
            if self._address
            else local_root_shell()
        )
        self._password = self._shell.sudo_password
        return self._shell

    def close(self) -> None:
        """Log out."""
        self._shell = None
        self._session.close()

    def say(self, text: str) -> None:
        """Print a step at once, even into a pipe: it may take minutes, or end this process."""
        echo_lines([f"{self.name}: {text}"])
        sys.stdout.flush()

    def run(self, what: str, words: Sequence[str], on_line: Callable[[str], None] | None = None) -> str:
        """Run a program that must succeed, and return the end of its output."""
        result = self.shell().run(words, on_line=on_line)
        if result.status:
            lines = "".join(f"\n    {line}" for line in result.output.splitlines())
            raise CommandError(f"{what} failed with exit status {result.status}{lines}")
        return result.output

    def run_step(self, what: str, words: Sequence[str], on_line: Callable[[str], None] | None = None) -> str:
        """Like `run`, for a program that changes the machine and must not stop halfway.

        It runs to its end even if this process does not, and `await_idle` waits for it. Its own session keeps
        the terminal's signals away if the machine is this one.
        """
        return self.run(what, ["setsid", "--wait", "bash", "-c", _STEP, "bash", *words], on_line)

    def await_idle(self, seconds: float) -> None:
        """Wait for a step or a shutdown that this or an earlier run has started."""

        def why_busy() -> str:
            return self.run("looking for running commands", ["sh", "-c", _WHY_BUSY])

        if reason := why_busy():
            self.say(f"Waiting, because {reason}")
            wait_until(why_busy, seconds, f"{self.name} did not become idle")

    def has_file(self, path: str) -> bool:
        """Return whether the file exists."""
        return not self.shell().run(["test", "-e", path]).status

    def swarm(self) -> dict[str, Any]:
        """Return what its daemon says of its node, or {} if it does not answer."""
        return dict(daemon_info(self.shell()).get("Swarm", {}))

    def is_this_one(self) -> bool:
        """Return whether this is the machine that the command runs on."""
        with suppress(OSError):
            own = [Path(_BOOT_ID).read_text(encoding="ascii").strip(), socket.gethostname()]
            return self.shell().run(["cat", _BOOT_ID, "/proc/sys/kernel/hostname"]).output.split() == own
        return False

    def unlock(self, key: str) -> None:
        """Unlock its daemon if that is locked."""
        if key and self.swarm().get("LocalNodeState") == "locked":
            self.say("Unlocking")
            result = self.shell().run([*SWARMPY, "swarm", "unlock"], secret=key)
            if result.status:
                raise CommandError(f"it could not be unlocked: {result.output}")
