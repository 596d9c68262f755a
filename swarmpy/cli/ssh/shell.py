"""A root shell on another machine: many commands over one ssh login.

Commands are written to the stdin of a remote bash, and each is followed by a marker line with its exit
status. Secrets travel the same way and reach programs through `printf`, a builtin, so they are in no
process's arguments and in no file.
"""

import getpass
import secrets
import shlex
import subprocess
import sys
from collections import deque
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from typing import NamedTuple

from swarmpy.cli.format.output import warn
from swarmpy.cli.parser.definitions import CommandError
from swarmpy.client.ssh.address import SshAddress
from swarmpy.client.ssh.command import EXIT_NOT_FOUND, EXIT_SSH_FAILED, running, ssh_failure, stop_ssh

_BASH = ("bash", "--norc", "-s")
_SUDO_WITH_PASSWORD = ("sudo", "-S", "-k", "-p", "")
_PASSWORD_ATTEMPTS = 3
_KEPT_LINES = 25
_MAX_LINE = 1 << 20


class Result(NamedTuple):
    """A command's exit status, and the last lines of its stdout and stderr."""

    status: int
    output: str


class RemoteShell:
    """A bash at the other end of `process`. All methods raise CommandError if the session ends."""

    def __init__(self, address: SshAddress, process: subprocess.Popen[bytes]) -> None:
        assert process.stdin
        assert process.stdout
        self._address = address
        self._process = process
        self._stdin = process.stdin
        self._stdout = process.stdout
        self._marker = f"swarmpy-{secrets.token_hex(8)}"
        self._has_answered = False
        self.sudo_password = ""
        """What sudo has accepted, or is to be tried before asking."""

    def run(
        self, words: Sequence[str], *, secret: str = "", on_line: Callable[[str], None] | None = None
    ) -> Result:
        """Run a program with the line `secret` as its stdin. The secret is removed from the output.

        If the connection is lost, the program still runs to its end: the second `cat` keeps its output open,
        so that a package manager is not killed halfway.
        """
        pipeline = (
            f"printf '%s\\n' {shlex.quote(secret)} | {shlex.join(words)} 2>&1 | {{ cat; cat >/dev/null; }}"
        )
        self._write(f"{pipeline}; {self._report('${PIPESTATUS[1]}')}")
        return self._read_result(secret, on_line)

    def upload(self, files: dict[str, bytes]) -> str:
        """Write `files` to a new directory, which is removed when the shell exits, and return its path."""
        self._write(
            f"""uploads=$(mktemp -d 2>&1) && trap 'rm -rf "$uploads"' EXIT; status=$?; """
            f"""printf %s "$uploads"; {self._report("$status")}"""
        )
        made = self._read_result()
        if made.status:
            raise CommandError(f"cannot create a temporary directory: {made.output}")
        for name, data in files.items():
            # After a failure the shell must exit, or it would read the rest of the file as commands.
            target = shlex.quote(f"{made.output}/{name}")
            self._write(f"head -c {len(data)} >{target} || exit; {self._report('0')}", data)
            self._read_result()
        return made.output

    def become_root(self) -> None:
        """Replace the shell with one of root, through sudo if necessary."""
        self.run(["true"])  # skips what the login shell's startup files print
        if self.run(["id", "-u"]).output != "0":
            password = self._sudo_password()
            self.sudo_password = password
            # The loop discards the password if sudo did not read it.
            skip = (
                f'until [ "$line" = {self._marker} ]; do read -r line || exit; done; exec {shlex.join(_BASH)}'
            )
            sudo = _SUDO_WITH_PASSWORD if password else ("sudo", "-n")
            self._write(f"exec {shlex.join([*sudo, 'bash', '-c', skip])}\n{password}\n{self._marker}")
        self._write('export PATH="/usr/local/bin:$PATH:/usr/sbin:/sbin"; cd /')

    def close(self) -> None:
        """End the shell. It exits as soon as no command is running."""
        with suppress(OSError):
            self._stdin.close()

    def _sudo_password(self) -> str:
        """Return the password that sudo accepts, or "" if it needs none."""
        probe = self.run(["env", "LC_ALL=C", "sudo", "-n", "bash", "-c", ":"])
        if not probe.status:
            return ""
        user = self.run(["id", "-un"]).output
        if probe.status == EXIT_NOT_FOUND:
            raise CommandError(f"user {user} is not root, and sudo is not installed. Log in as root.")
        if "is required" not in probe.output:
            raise CommandError(f"user {user} cannot become root: {probe.output}")
        known = self.sudo_password
        if known and not self.run([*_SUDO_WITH_PASSWORD, "bash", "-c", ":"], secret=known).status:
            return known
        if not (sys.stdin and sys.stdin.isatty()):
            raise CommandError(
                f"sudo needs a password for user {user}, and there is no terminal to ask on. Run the command "
                "in a terminal, log in as root, or give that user a NOPASSWD rule in sudoers."
            )
        for _ in range(_PASSWORD_ATTEMPTS):
            try:
                password = getpass.getpass(f"[sudo] password on {self._address.host}: ")
            except EOFError:
                break
            probe = self.run([*_SUDO_WITH_PASSWORD, "bash", "-c", ":"], secret=password)
            if not probe.status:
                return password
            if "sudoers" in probe.output or "not allowed" in probe.output:
                raise CommandError(f"user {user} cannot become root: {probe.output}")
            warn(probe.output.partition("\n")[0])
        raise CommandError(f"sudo did not let user {user} become root")

    def _report(self, status: str) -> str:
        return f"""printf '\\n{self._marker} %s\\n' "{status}\""""

    def _write(self, line: str, data: bytes = b"") -> None:
        with suppress(BrokenPipeError):  # the next read reports why
            self._stdin.write(f"{line}\n".encode() + data)
            self._stdin.flush()

    def _read_result(self, secret: str = "", on_line: Callable[[str], None] | None = None) -> Result:
        lines: deque[str] = deque(maxlen=_KEPT_LINES)
        while raw := self._stdout.readline(_MAX_LINE):
            line = raw.decode(errors="replace").rstrip().rpartition("\r")[2]
            if line.startswith(self._marker):
                self._has_answered = True
                return Result(int(line.split()[1]), "\n".join(lines))
            if line:
                lines.append(line.replace(secret, "[redacted]") if secret else line)
                if on_line:
                    on_line(lines[-1])
        raise self._failure(stop_ssh(self._process))

    def _failure(self, status: int) -> CommandError:
        if self._has_answered:
            return CommandError(f"the ssh session ended early (exit status {status}); run the command again")
        if status == EXIT_SSH_FAILED:
            return ssh_failure(self._address)
        return CommandError(f"logged in, but the account could not run bash (exit status {status})")


@contextmanager
def root_shell(address: SshAddress, *, password: str = "", quiet: bool = False) -> Iterator[RemoteShell]:
    """Log in to a machine and become root for the length of the block. Raises CommandError.

    `password` is tried for sudo before asking. With `quiet`, ssh prints nothing and gives up sooner.
    """
    stderr = subprocess.DEVNULL if quiet else None
    options = ("ConnectTimeout=30",) if quiet else ()
    with (
        running(address, _BASH, stderr=stderr, options=options) as process,
        _as_root(RemoteShell(address, process), process, password) as shell,
    ):
        yield shell


@contextmanager
def local_root_shell() -> Iterator[RemoteShell]:
    """Like `root_shell`, on this machine."""
    with (
        subprocess.Popen(_BASH, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as process,
        _as_root(RemoteShell(SshAddress("localhost"), process), process, "") as shell,
    ):
        yield shell


@contextmanager
def _as_root(shell: RemoteShell, process: subprocess.Popen[bytes], password: str) -> Iterator[RemoteShell]:
    shell.sudo_password = password
    try:
        shell.become_root()
        yield shell
    finally:
        shell.close()
    stop_ssh(process)
