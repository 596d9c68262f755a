"""Starts the system's `ssh`, and explains its exit status.

Authentication and host key checking are left to the user's configuration. ssh prompts on the terminal and
writes its own messages to this process's stderr.
"""

import shlex
import subprocess
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress

from swarmpy.client.errors import CommandError
from swarmpy.client.ssh.address import SshAddress

EXIT_SSH_FAILED = 255
EXIT_NOT_FOUND = 127
_EXIT_TIMEOUT = 2.0
_OPTIONS = (
    # As scp does, turn off what a configuration may set up for interactive logins.
    "RequestTTY=no",
    "RemoteCommand=none",
    "ClearAllForwardings=yes",
    "PermitLocalCommand=no",
    "ForwardX11=no",
    # Without this, a stream from a machine that lost power would wait for hours.
    "ServerAliveInterval=20",
)


def start_ssh(
    address: SshAddress,
    words: Sequence[str],
    *,
    prompts: bool = True,
    stderr: int | None = None,
    options: Sequence[str] = (),
) -> subprocess.Popen[bytes]:
    """Run the command `words` on the machine, with pipes for stdin and stdout. Raises CommandError."""
    argv = ["ssh"]
    for option in (*_OPTIONS, *options, *(() if prompts else ("BatchMode=yes",))):
        argv += ["-o", option]
    if address.user:
        argv += ["-l", address.user]
    if address.port:
        argv += ["-p", str(address.port)]
    argv += ["--", address.host, shlex.join(words)]
    try:
        return subprocess.Popen(argv, stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=stderr)
    except FileNotFoundError:
        raise CommandError(
            f"cannot connect to {address}: this machine has no `ssh` command; install OpenSSH's client"
        ) from None


def stop_ssh(process: subprocess.Popen[bytes], *, grace: float = _EXIT_TIMEOUT) -> int:
    """Give ssh `grace` seconds to exit by itself, then end it. Returns its exit status."""
    for timeout, escalate in ((grace, process.terminate), (_EXIT_TIMEOUT, process.kill)):
        with suppress(subprocess.TimeoutExpired):
            return process.wait(timeout)
        escalate()
    return process.wait()


@contextmanager
def running(
    address: SshAddress, words: Sequence[str], *, stderr: int | None = None, options: Sequence[str] = ()
) -> Iterator[subprocess.Popen[bytes]]:
    """Run the command `words` on the machine for the length of the block. Raises CommandError."""
    with start_ssh(address, words, stderr=stderr, options=options) as process:
        try:
            yield process
        finally:
            stop_ssh(process, grace=0)


def swarmpy_command(address: SshAddress, *words: str) -> list[str]:
    """Return the command line that runs swarmpy on the machine, against the address's socket."""
    return ["swarmpy", *(["-H", f"unix://{address.socket}"] if address.socket else []), *words]


def ssh_failure(address: SshAddress) -> CommandError:
    """Return the error for an exit status of 255, which ssh uses for its own failures."""
    login = address._replace(socket="")
    return CommandError(
        f"ssh could not connect or log in to {login}; its message is above. Check that `ssh {login}` works."
    )


def swarmpy_failure(address: SshAddress, status: int) -> CommandError:
    """Return the error for a remote swarmpy command that ended with `status` before it answered."""
    if status == EXIT_SSH_FAILED or status < 0:
        return ssh_failure(address)
    if status == EXIT_NOT_FOUND:
        return CommandError(
            f"logged in to {address.host}, but swarmpy is not installed there, or is not in the PATH of ssh "
            "commands. Name a machine of the cluster, or add this one with `swarmpy node add`."
        )
    return CommandError(
        f"logged in to {address.host}, but swarmpy did not answer there (exit status {status}). Access over "
        "ssh needs swarmpy on that machine, and an account that may run commands."
    )
