"""A restic process: its credentials, its priority, its end, and its error message.

Credentials are files in the daemon's memory, which restic and ssh open through /proc. Only S3 keys are in the
environment, because restic reads them nowhere else.
"""

import asyncio
import json
import os
import re
import shutil
import signal
import sys
from collections.abc import AsyncIterator, Sequence
from contextlib import ExitStack, asynccontextmanager, suppress
from pathlib import Path

from swarmpy import syscalls
from swarmpy.adapters.linux import children
from swarmpy.adapters.volumes import confine
from swarmpy.features.snapshots.adapter.restic import hostname
from swarmpy.features.snapshots.port.restic import ResticError
from swarmpy.model.objects import Repository
from swarmpy.model.restic import REQUIREMENT, sftp_server
from swarmpy.model.streams.snapshots import Lock
from swarmpy.ports import MAX_CHUNK_BYTES

PATH = "/usr/local/bin:/usr/bin:/bin"
STOP_TIMEOUT = 5.0
"""Seconds that an interrupted restic has to remove its lock."""
MAX_BUSY_SECONDS = 600
"""By how much restic's need for the CPU can extend a timeout."""
PYTHON = (sys.executable, "-I", "-S")
_NAME_VARIABLE = "SWARMPY_RESTIC"
_SSH_OPTIONS = (
    "BatchMode=yes", "IdentitiesOnly=yes", "IdentityAgent=none", "StrictHostKeyChecking=yes",
    "GlobalKnownHostsFile=/dev/null", "UpdateHostKeys=no", "CheckHostIP=no", "ConnectTimeout=15",
    "ServerAliveInterval=15", "ServerAliveCountMax=4", "LogLevel=ERROR",
)  # fmt: skip
_MAX_ERROR_LINES, _MAX_MESSAGE_LENGTH = 200, 600
_NOISE = re.compile(
    r"^(Is there a repository at|the `unlock` command|Warning: (at least one|failed to read all)|\s"
    r"|github\.com/|main\.|runtime\.|subprocess ssh:|$)"
)
_CONFIG_RETRY, _MAX_CONFIG_RETRIES = re.compile(r"^\w+\(<config/.*? retrying after \S+: "), 2
"""Recent versions would try for 15 minutes to open a repository that is missing or refuses the keys."""
_VANISHED, _INCOMPLETE = "no such file or directory", 3
_LOST_ATTRIBUTE = "can not obtain extended attribute"
"""After this warning, restic still exits with 0."""
_MISSING = re.compile(
    r"repository does not exist|unable to open config file.*(no such file|does not exist)", re.IGNORECASE
)
_URL_LOGIN = re.compile(r"://[^/\s@:]*:[^/\s@]*@")
_HINTS = {
    "wrong password": "check --password-file",
    "Host key verification failed": "check --known-hosts",
    r"Permission denied \(|Load key": "check the user and --ssh-key, which must have no passphrase",
    "Access Denied|signature we calculated|[Aa]ccess [Kk]ey": "check the keys in --env-file",
    "x509:": "give the server's CA with --cacert",
    "unknown flag": f"install {REQUIREMENT}",
    "unsupported repository version": "upgrade restic to the version that created the repository",
}
"""Advice for errors, by pattern."""
_versions: dict[tuple[str, int], int] = {}
"""The results of `repository_version`, by the program's path and the time of its installation."""


class LockedError(ResticError):
    """Another process has locked the repository."""


class Process:
    """A running restic, whose error output is collected."""

    def __init__(self, process: asyncio.subprocess.Process, repository: Repository, ssh_log: Path) -> None:
        assert process.stdin is not None
        assert process.stdout is not None
        self._process = process
        self._repository = repository
        self._ssh_log = ssh_log
        self.stdin = process.stdin
        self.stdout = process.stdout
        self._errors: list[str] = []
        self._unreadable: set[str] = set()
        """The files that a backup left out, unless restic said that they had vanished."""
        self._lost_attribute = False
        self._failure = ""
        self._collector = asyncio.create_task(self._collect_errors())

    async def _collect_errors(self) -> None:
        assert self._process.stderr is not None
        while line := await read_line(self._process.stderr):
            text, item = _parse_error(line.decode(errors="replace").rstrip())
            if item and _VANISHED not in text:
                self._unreadable.add(item)
            self._lost_attribute |= _LOST_ATTRIBUTE in text
            text, retried = _CONFIG_RETRY.subn("unable to open config file: ", text)
            self._errors = [*self._errors[-_MAX_ERROR_LINES:], text]
            if retried and self._errors.count(text) == _MAX_CONFIG_RETRIES:
                with suppress(ProcessLookupError):
                    self._process.kill()  # it has no lock yet

    def abort(self, failure: str) -> None:
        """Interrupt restic because its storage has failed. It would otherwise retry for minutes."""
        if not self._failure:
            self._failure = failure
            with suppress(ProcessLookupError):
                self._process.send_signal(signal.SIGINT)

    async def finish(self, *, live: bool = False) -> None:
        """Wait for the exit, and raise ResticError if it failed. With `live`, files may have vanished."""
        status = await self._process.wait()
        await asyncio.wait([self._collector])
        if live and status == _INCOMPLETE and not await asyncio.to_thread(self._any_exists):
            return
        if status or self._failure or (self._lost_attribute and not live):
            raise self.error(f"restic ended with status {status}")

    @asynccontextmanager
    async def idle_timeout(self, seconds: float | None) -> AsyncIterator[None]:
        """Like `asyncio.timeout`, but the time in which restic runs or waits for a CPU does not count.

        Every command derives a key first, which can take longer than the timeout on an overloaded node.
        """
        async with asyncio.timeout(seconds) as timeout:
            extending = asyncio.create_task(self._extend_while_busy(timeout))
            try:
                yield
            finally:
                extending.cancel()

    async def _extend_while_busy(self, timeout: asyncio.Timeout) -> None:
        if (deadline := timeout.when()) is None:
            return
        loop = asyncio.get_running_loop()
        busy = 0.0
        while busy < MAX_BUSY_SECONDS:
            began = loop.time()
            await asyncio.sleep(1)
            if await asyncio.to_thread(_is_runnable, self._process.pid) and not timeout.expired():
                busy += loop.time() - began
                timeout.reschedule(deadline + busy)

    @property
    def has_warned(self) -> bool:
        """Whether restic printed any error output. It skips what it cannot read, and still exits with 0."""
        return bool(self._errors)

    def _any_exists(self) -> bool:
        return not all(map(_has_vanished, self._unreadable))

    def error(self, default: str) -> ResticError:
        """Return the error that the output so far describes."""
        if self._failure:
            return ResticError(self._failure)
        ssh_error = self._ssh_log.read_text(errors="replace").splitlines()[-1:]
        errors = ssh_error or self._errors
        location = self._repository.location
        text = "\n".join(errors)
        if "repository is already locked" in text:
            holder = re.search(r"by PID \d+ on \S+", text)
            return LockedError(
                f"the repository is locked {holder[0] if holder else 'by another process'}: try again later; "
                "the lock of a lost node or of another program is cleared 30 minutes after its process died"
            )
        if _MISSING.search(text):
            if location.startswith("rest:"):  # a loopback server of ours, whose URL has a password
                return ResticError("its repository is missing: run 'swarmpy snapshot create'", missing=True)
            advice = "check that its storage is mounted" if location.startswith("/") else "check the location"
            return ResticError(f"there is no repository at {location}: {advice}", missing=True)
        lines = (line.removeprefix("Fatal: ") for line in errors if not _NOISE.match(line))
        message = "; ".join(list(dict.fromkeys(line for line in lines if line != location))[-4:]) or default
        message = _URL_LOGIN.sub("://", message)
        for secret in self._repository.secrets:
            message = re.sub(rf"(?<!\w){re.escape(secret)}(?!\w)", "***", message)
        hints = [hint for pattern, hint in _HINTS.items() if re.search(pattern, text)]
        return ResticError("; ".join([message[:_MAX_MESSAGE_LENGTH], *hints]))

    async def close(self) -> None:
        """Interrupt restic if it is still running, and wait until it is gone.

        Its input is closed last, because restic would store what it has read as a complete file.
        """
        discard = asyncio.create_task(self._discard_output())
        try:
            if self._process.returncode is None:
                with suppress(ProcessLookupError):
                    self._process.send_signal(signal.SIGINT)
                await asyncio.wait([discard], timeout=STOP_TIMEOUT)
        finally:
            if self._process.returncode is None:  # afterwards, its ID may be another's
                with suppress(ProcessLookupError):
                    os.killpg(self._process.pid, signal.SIGKILL)
            self.stdin.close()
            discard.cancel()
            self._collector.cancel()
        with suppress(TimeoutError):  # a process that waits for a dead NFS server cannot be killed
            await asyncio.wait_for(self._process.wait(), STOP_TIMEOUT)

    async def _discard_output(self) -> None:
        while await self.stdout.read(MAX_CHUNK_BYTES):
            pass


def _is_runnable(pid: int) -> bool:
    """Return whether a thread of the process is running or waiting for a CPU."""
    try:
        return any(b"\nState:\tR" in path.read_bytes() for path in Path(f"/proc/{pid}/task").glob("*/status"))
    except OSError:
        return False


def _has_vanished(item: str) -> bool:
    """Return whether a file that restic could not read has been deleted.

    Older versions of restic often give no reason, only the file's absolute path, converted to valid UTF-8.
    """
    try:
        os.lstat(item)
    except (OSError, ValueError) as error:
        is_exact = item.startswith("/") and "\N{REPLACEMENT CHARACTER}" not in item
        return is_exact and isinstance(error, FileNotFoundError | NotADirectoryError)
    return False


def is_running(lock: Lock) -> bool:
    """Return whether the process that made a lock on this node may exist. Its ID alone could be another's."""
    try:
        variables = Path(f"/proc/{lock.pid}/environ").read_bytes().split(b"\0")
    except OSError as error:
        return not isinstance(error, FileNotFoundError | ProcessLookupError)
    return f"{_NAME_VARIABLE}={lock.hostname}".encode() in variables


async def read_line(reader: asyncio.StreamReader) -> bytes:
    """Return the next line, or b"" at the end. One that is too long is skipped."""
    while True:
        with suppress(ValueError):
            return await reader.readline()


def _parse_error(line: str) -> tuple[str, str]:
    """Return the text of an error line, and the file that a backup left out because of it, or "".

    Some lines are JSON, in a form that depends on restic's version.
    """
    try:
        report = json.loads(line)
        error, item = report.get("error", report), str(report.get("item", ""))
        reason = (
            os.strerror(error["Err"]).lower() if isinstance(error.get("Err"), int) else error.get("message")
        )
    except ValueError, AttributeError:
        return line, ""
    text = ": ".join(filter(None, (item, str(reason or "cannot be read"))))
    return text, item if report.get("during") != "scan" else ""


def memory_file(files: ExitStack, content: str) -> str:
    """Return the path of a file in this process's memory, which lasts as long as `files`."""
    descriptor = syscalls.memfd_create("restic")
    files.callback(os.close, descriptor)
    os.fchmod(descriptor, 0o600)  # ssh refuses a key that others can read
    os.write(descriptor, content.encode())
    return f"/proc/{os.getpid()}/fd/{descriptor}"


def _repository_options(files: ExitStack, repository: Repository, ssh_log: str) -> list[str]:
    options = ["--password-file", memory_file(files, repository.password)]
    if repository.location.startswith("rest:"):  # the gateway's, which has a password in it
        options += ["--repository-file", memory_file(files, repository.location)]
    else:
        options += ["--repo", repository.location]
    if repository.ca_bundle:
        options += ["--cacert", memory_file(files, repository.ca_bundle)]
    if server := sftp_server(repository.location):
        if shutil.which("ssh", path=PATH) is None:
            raise ResticError("ssh is not installed: install the OpenSSH client on that node")
        key = memory_file(files, repository.ssh_key.strip() + "\n")
        settings = (*_SSH_OPTIONS, f"UserKnownHostsFile={memory_file(files, repository.known_hosts)}")
        ssh = f"ssh -F /dev/null -E {ssh_log} -i {key} -o{' -o'.join(settings)}"
        options += ["--option", f"sftp.command={ssh} -l {server.user} -p {server.port} {server.host} -s sftp"]
    return options


def _program() -> str:
    if (program := shutil.which("restic", path=PATH)) is None:
        raise ResticError(f"restic is not installed: install {REQUIREMENT} on that node")
    return program


async def repository_version() -> int:
    """Return the version of the repositories that `restic init` creates. Version 2 is compressed."""
    program = _program()
    try:
        installed = program, os.stat(program).st_ctime_ns
        if installed not in _versions:
            process = await children.start(children.BRIEF, program, "version", stdout=asyncio.subprocess.PIPE)
            output, _ = await process.communicate()
            if process.returncode:
                raise ResticError(f"'restic version' ended with status {process.returncode}: reinstall it")
            _versions[installed] = 1 if output.startswith((b"restic 0.12.", b"restic 0.13.")) else 2
    except OSError as error:
        raise ResticError(f"cannot start restic: {error}") from error
    return _versions[installed]


@asynccontextmanager
async def run(
    repository: Repository,
    cache: Path,
    arguments: Sequence[str],
    *,
    name: str,
    wrapper: Sequence[str] = (),
    directory: str = "/",
    background: bool = False,
    untrusted: str = "",
) -> AsyncIterator[Process]:
    """Run restic in `directory`, and with `background` at low priority. Raises ResticError.

    `name` is its host name, which identifies its locks. `wrapper` is a command that starts it.

    `untrusted` is a directory that a container can change meanwhile. restic opens files by their whole path,
    so a directory that became a symbolic link after it was listed would lead to the host's files.
    """
    program = _program()
    pipe = asyncio.subprocess.PIPE
    # Temporary files are encrypted packs. /tmp may be in memory.
    env = {"PATH": PATH, "LC_ALL": "C", "TZ": "UTC", "RESTIC_PROGRESS_FPS": "1", "TMPDIR": str(cache)}
    env[_NAME_VARIABLE] = name
    with ExitStack() as files:
        try:
            await asyncio.to_thread(cache.mkdir, mode=0o700, parents=True, exist_ok=True)
            prefix = (*children.ends_with_daemon("INT"), *wrapper, *PYTHON, hostname.__file__, name)
            if untrusted:
                prefix += (*PYTHON, confine.__file__, "nofollow", untrusted, "")
            ssh_log = memory_file(files, "")  # restic may exit before it has passed on ssh's error
            options = ("--cache-dir", str(cache), *_repository_options(files, repository, ssh_log))
            started = await children.start(
                children.BACKGROUND if background else children.BULK,
                *prefix,
                program,
                *options,
                *arguments,
                stdin=pipe,
                stdout=pipe,
                stderr=pipe,
                env=repository.env | env,
                cwd=directory,
                limit=MAX_CHUNK_BYTES,
            )
        except (OSError, ValueError) as error:
            raise ResticError(f"cannot start restic: {error}") from error
        process = Process(started, repository, Path(ssh_log))
        try:
            yield process
        finally:
            await process.close()
