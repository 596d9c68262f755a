"""Runs a command under Debian's User-mode Linux, for kernel features that the host may lack (IPVS, VXLAN,
netem).

The host's file system is the read-only root, and `running` adds a persistent disk. Each machine runs one
command and leaves no processes or files behind. If it cannot run, MachineError names what is missing; tests
are never skipped.

With SWARMPY_KERNEL=here no machine is started and the command runs on the current kernel, as under `python -m
tests.qemu`.
"""

import os
import shlex
import shutil
import signal
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path

from swarmpy.lab.processes import timeout_scale

ROOT = Path(__file__).resolve().parent.parent.parent
KERNEL = "linux.uml"
MODULES = Path("/usr/lib/uml/modules")
REGISTERS = Path(__file__).with_name("registers.c")
SERIAL_DEVICE = "/dev/ttyS0"
"""The device inside the machine for streaming output to the host (see `running`)."""
DISK = "/run/disk"
"""The mount point of the persistent disk inside the machine."""
PATH = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"

_INIT = """#!/bin/sh
# The kernel's helper and modprobe look below a place of ours: nothing is written to the machine's files.
export PATH={path}
mount -t proc proc /proc
mount -t sysfs sysfs /sys
mkdir -p /dev/shm
mount -t tmpfs -o mode=755 tmpfs /run
mkdir -p /run/uml/lib/modules /run/out /run/tmp /run/lock
ln -s {modules}/$(uname -r) /run/uml/lib/modules/
printf '#!/bin/sh\\nexec {modprobe} -d /run/uml "$@"\\n' > /run/uml/modprobe
chmod 755 /run/uml/modprobe
echo /run/uml/modprobe > /proc/sys/kernel/modprobe
# Linux 6.12 takes the directory only through the older system call.
LIBMOUNT_FORCE_MOUNT2=always mount -t hostfs none /run/out -o {out}
ip link set lo up
{disk}
{work}
echo $? > /run/out/status
sync
{busybox} poweroff -f
"""


class MachineError(Exception):
    """The machine failed to start or to finish."""


@dataclass(frozen=True, slots=True)
class RunResult:
    """A command's exit status, its and the kernel's output, and its files by name."""

    status: int
    output: str
    files: Mapping[str, str]
    seconds: float


def missing() -> list[str]:
    """Return a message for each missing prerequisite."""
    found = []
    for program, package in ((KERNEL, "user-mode-linux"), ("modprobe", "kmod"), ("busybox", "busybox-static"),
                             ("ip", "iproute2"), ("iptables-legacy-restore", "iptables")):  # fmt: skip
        if shutil.which(program, path=PATH) is None:
            found.append(f"{program} is not installed: apt-get install {package}")
    if not MODULES.is_dir():
        found.append(f"{MODULES} is not there: apt-get install user-mode-linux")
    if _has_extended_registers() and shutil.which("cc") is None:
        found.append("cc is not installed, and this processor has AMX: apt-get install gcc libc6-dev")
    return found


def run(
    command: Sequence[str],
    *,
    modules: Sequence[str] = (),
    environment: Mapping[str, str] | None = None,
    deadline: float = 90,
    memory: str = "512M",
) -> RunResult:
    """Boot, load kernel modules, run the command in the project directory and power off.

    Files written to /run/out are returned in `files`. Raises MachineError, including when the deadline
    passes.
    """
    if os.environ.get("SWARMPY_KERNEL") == "here":
        return _here(command, modules, environment or {}, deadline * timeout_scale())
    if lacks := missing():
        raise MachineError("User-mode Linux cannot run: " + "; ".join(lacks))
    with tempfile.TemporaryDirectory(prefix="swarmpy-uml-") as place:
        return _boot(Path(place), _work(command, modules, environment or {}), deadline, memory)


def _here(
    command: Sequence[str], modules: Sequence[str], environment: Mapping[str, str], deadline: float
) -> RunResult:
    out = Path("/run/out")
    shutil.rmtree(out, ignore_errors=True)
    out.mkdir()
    started = time.monotonic()
    line = [*(["modprobe", "-a", *modules, "&&"] if modules else []), shlex.join(command)]
    process = subprocess.Popen(
        ["sh", "-c", " ".join(line)], stdin=subprocess.DEVNULL, stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT, text=True, errors="replace", start_new_session=True, cwd=ROOT,
        env={**os.environ, "PATH": PATH, "PYTHONPATH": str(ROOT), **environment},
    )  # fmt: skip
    try:
        output, _ = process.communicate(timeout=deadline)
    except subprocess.TimeoutExpired:
        raise MachineError(f"the command did not end within {deadline:.0f} s") from None
    finally:
        with suppress(ProcessLookupError):
            os.killpg(process.pid, signal.SIGKILL)
    files = {item.name: item.read_text(errors="replace") for item in out.iterdir()}
    shutil.rmtree(out)
    return RunResult(process.returncode, output, files, time.monotonic() - started)


def python(code: str, **more) -> RunResult:
    """Call `run` on a Python program, using the current interpreter."""
    return run([sys.executable, "-c", code], **more)


def pytest_command(*arguments: str) -> list[str]:
    """Return a command for `run` that starts pytest with only the plugins that the cases need.

    The others, and what the suite's conftest.py imports, take long to load under User-mode Linux.
    """
    plugins = ("-p", "asyncio", "-p", "timeout", "--disable-plugin-autoload", "--noconftest")
    return [sys.executable, "-m", "pytest", "-q", "--tb=short", "--durations=10", *plugins, *arguments]


class Running:
    """A running machine. `voice` is an unbuffered pipe of what its command writes to SERIAL_DEVICE; the reader closes
    it.
    """

    def __init__(self, process: subprocess.Popen[bytes], voice: int) -> None:
        self._process = process
        self.voice = voice

    def cut(self) -> None:
        """Simulate a power cut by killing the kernel. Data that it has not written to its disk is lost."""
        end(self._process)


@contextmanager
def running(command: Sequence[str], *, disk: Path, memory: str = "512M") -> Iterator[Running]:
    """Boot with the ext4 image `disk` mounted on DISK, and start the command in the project directory.

    The machine is stopped when the block exits. Data that its kernel wrote to the image persists, because the
    host's page cache survives. Raises MachineError.
    """
    if lacks := missing():
        raise MachineError("User-mode Linux cannot run: " + "; ".join(lacks))
    with tempfile.TemporaryDirectory(prefix="swarmpy-uml-") as place:
        voice, speaks = os.pipe()
        mount = f"mkdir {DISK} && mount -t ext4 /dev/ubda {DISK}"
        line, environment = _prepare(Path(place), _work(command, (), {}), memory, mount)
        with (Path(place) / "console").open("wb") as printed:
            process = subprocess.Popen(
                [*line, f"ubd0={disk}", f"ssl0=null,fd:{speaks}"], stdin=subprocess.DEVNULL, stdout=printed,
                stderr=subprocess.STDOUT, start_new_session=True, env=environment, pass_fds=(speaks,),
            )  # fmt: skip
        os.close(speaks)
        try:
            yield Running(process, voice)
        except BaseException:
            print(_read_output(Path(place) / "out", Path(place) / "console"), file=sys.stderr)
            raise
        finally:
            end(process)


def image(path: Path, megabytes: int = 64) -> None:
    """Create an empty ext4 image."""
    program = shutil.which("mkfs.ext4", path=PATH)
    if program is None:
        raise MachineError("mkfs.ext4 is not installed: apt-get install e2fsprogs")
    done = subprocess.run(
        [program, "-q", "-F", str(path), f"{megabytes}M"], capture_output=True, text=True, check=False
    )
    if done.returncode:
        raise MachineError(f"mkfs.ext4 failed: {done.stderr}")


def _work(command: Sequence[str], modules: Sequence[str], environment: Mapping[str, str]) -> str:
    given = {
        "HOME": "/run",
        "TMPDIR": "/run/tmp",
        "PYTHONPATH": str(ROOT),
        "PYTHONDONTWRITEBYTECODE": "1",
        **environment,
    }
    settings = " ".join(f"{name}={shlex.quote(value)}" for name, value in given.items())
    load = (
        f"{shutil.which('modprobe', path=PATH)} -d /run/uml -a {shlex.join(modules)} && " if modules else ""
    )
    return f"cd {shlex.quote(str(ROOT))} && {load}env {settings} {shlex.join(command)} > /run/out/output 2>&1"


def _prepare(place: Path, work: str, memory: str, disk: str = "") -> tuple[list[str], dict[str, str]]:
    """Write the init program to `place`, and return the boot command line and its environment."""
    out, init = place / "out", place / "init"
    out.mkdir()
    init.write_text(_INIT.format(
        path=PATH, modules=MODULES, out=out, work=work, disk=disk,
        modprobe=shutil.which("modprobe", path=PATH), busybox=shutil.which("busybox", path=PATH),
    ))  # fmt: skip
    init.chmod(0o755)
    command = [
        str(shutil.which(KERNEL, path=PATH)), f"mem={memory}", "rootfstype=hostfs", "rootflags=/", "ro", "quiet",
        f"init={init}", "con=null", "con0=null,fd:1", f"uml_dir={place}/", "umid=machine", "panic=-1",
    ]  # fmt: skip
    return command, {"PATH": PATH, "TMPDIR": "/dev/shm", **register_workaround(place)}


def _boot(place: Path, work: str, deadline: float, memory: str) -> RunResult:
    command, environment = _prepare(place, work, memory)
    out, console = place / "out", place / "console"
    started = time.monotonic()
    with console.open("wb") as printed:
        process = subprocess.Popen(
            command, stdin=subprocess.DEVNULL, stdout=printed, stderr=subprocess.STDOUT, start_new_session=True,
            env=environment,
        )  # fmt: skip
        try:
            process.wait(deadline)
        except subprocess.TimeoutExpired:
            raise MachineError(
                f"User-mode Linux did not end within {deadline:.0f} s; so far:\n{_read_output(out, console)}"
            ) from None
        finally:
            end(process)
    files = {item.name: item.read_text(errors="replace") for item in out.iterdir()}
    if "status" not in files:
        raise MachineError(f"User-mode Linux ended before its command did:\n{_read_output(out, console)}")
    return RunResult(int(files["status"]), _read_output(out, console), files, time.monotonic() - started)


def _has_extended_registers() -> bool:
    """Return whether the CPU has registers that User-mode Linux does not support (see registers.c)."""
    return "amx_tile" in Path("/proc/cpuinfo").read_text().split()


def register_workaround(place: Path) -> dict[str, str]:
    """Compile the workaround for those registers and return its environment. Raises MachineError on
    failure.
    """
    if not _has_extended_registers():
        return {}
    library = place / "registers.so"
    command = [
        "cc",
        "-shared",
        "-fPIC",
        "-O2",
        "-Wall",
        "-Werror",
        "-o",
        str(library),
        str(REGISTERS),
        "-ldl",
    ]
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    if done.returncode:
        raise MachineError(f"{REGISTERS.name} cannot be compiled: {done.stderr}")
    return {"LD_PRELOAD": str(library)}


def _read_output(out: Path, console: Path) -> str:
    parts = [item.read_text(errors="replace") for item in (console, out / "output") if item.exists()]
    return "\n".join(part.strip() for part in parts)


def end(process: subprocess.Popen[bytes]) -> None:
    """Kill the machine's processes and wait until they are gone."""
    with suppress(ProcessLookupError):
        os.killpg(process.pid, signal.SIGKILL)
    process.wait()
    until = time.monotonic() + 10
    while True:
        try:
            os.killpg(process.pid, 0)
        except ProcessLookupError:
            return
        if time.monotonic() > until:
            raise MachineError(f"processes of group {process.pid} outlive their machine")
        time.sleep(0.01)
