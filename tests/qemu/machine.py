"""A QEMU VM with a stock kernel, in software emulation (TCG).

The disk image is never modified: writes go to an unlinked temporary file. The only access is ssh on a port of
127.0.0.1, and the VM has no outbound connectivity. It leaves no processes or files behind.
"""

import os
import shutil
import signal
import socket
import subprocess
import tempfile
import time
from collections.abc import Iterable, Iterator, Sequence
from contextlib import contextmanager, suppress
from pathlib import Path

from tests.qemu.errors import MachineError
from tests.qemu.image import Image

PROJECT_DIR = "/srv/swarmpy"
"""The project's path in the VM."""
PYTHON = "/opt/venv/bin/python"
EMULATOR = "qemu-system-x86_64"
_NEEDED = (EMULATOR, "debootstrap", "mke2fs", "ssh", "ssh-keygen", "unshare", "setpriv", "tar")
PATH = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"
_BOOT_SECONDS = 300.0
CPU = "Westmere"
"""It has no AVX, which is slower to emulate than to do without."""
# Under emulation, reading any clock but the TSC stops all CPUs, and RCU grace periods take seconds.
# Translated code is reused only at the same address.
KERNEL_TUNING = "mitigations=off apparmor=0 tsc=reliable clocksource=tsc rcupdate.rcu_expedited=1 norandmaps"
_KERNEL_ARGUMENTS = f"root=/dev/vda rw console=ttyS0 quiet net.ifnames=0 {KERNEL_TUNING}"


_WRAPPER = ("nice", "-n", "10", "setpriv", "--pdeathsig", "KILL")
"""Run at low priority, and kill the VM when its parent dies, even by SIGKILL."""


def missing() -> list[str]:
    """Return the required programs that are not installed."""
    return [program for program in _NEEDED if shutil.which(program, path=PATH) is None]


class Machine:
    """A running VM; see `running`."""

    def __init__(self, process: subprocess.Popen[bytes], port: int, key: Path, console: Path) -> None:
        self._process, self._port, self._key, self._console = process, port, key, console

    def run(self, *words: str, deadline: float = 300, text: str | None = None) -> str:
        """Run a shell command in the VM and return its stdout. Raises MachineError on failure or timeout."""
        try:
            done = subprocess.run(
                self.line(" ".join(words)), check=False, capture_output=True, text=True, input=text,
                stdin=subprocess.DEVNULL if text is None else None, timeout=deadline,
            )  # fmt: skip
        except subprocess.TimeoutExpired:
            raise MachineError(f"`{' '.join(words)}` timed out after {deadline:g} s") from None
        if done.returncode:
            raise MachineError(f"`{' '.join(words)}` failed: {(done.stderr or done.stdout).strip()[-2000:]}")
        return done.stdout

    def follow(self, command: str, *, deadline: float) -> int:
        """Run a shell command in the VM, streaming its output, and return its exit status."""
        process = subprocess.Popen(self.line(command), stdin=subprocess.DEVNULL)
        try:
            return process.wait(deadline)
        except subprocess.TimeoutExpired:
            raise MachineError(f"the command in the VM timed out after {deadline:g} s") from None
        finally:
            process.kill()
            process.wait()

    def line(self, command: str) -> list[str]:
        """Return the ssh command line that runs `command` in the VM."""
        return [
            "ssh", "-i", str(self._key), "-p", str(self._port), "-F", "none", "-o", "BatchMode=yes",
            "-o", "IdentitiesOnly=yes", "-o", "LogLevel=ERROR", "-o", "StrictHostKeyChecking=no",
            "-o", "UserKnownHostsFile=/dev/null", "-o", "ConnectTimeout=20", "-o", "ServerAliveInterval=60",
            "-o", "ServerAliveCountMax=10", "root@127.0.0.1", command,
        ]  # fmt: skip

    def bring(self, directory: Path, names: Iterable[str]) -> None:
        """Copy the files `names` from `directory` into the VM's project directory, keeping relative paths."""
        pack = subprocess.Popen(
            ["tar", "-C", str(directory), "--null", "-T", "-", "-cf", "-"],
            stdin=subprocess.PIPE, stdout=subprocess.PIPE,
        )  # fmt: skip
        assert pack.stdin is not None
        unpack = subprocess.Popen(
            self.line(f"mkdir -p {PROJECT_DIR} && tar -C {PROJECT_DIR} -xf -"), stdin=pack.stdout
        )
        pack.stdin.write("\0".join(names).encode())
        pack.stdin.close()
        if unpack.wait(300) or pack.wait(10):
            raise MachineError("cannot copy the project into the VM")

    def await_boot(self) -> float:
        """Wait until ssh works and return the elapsed seconds. Raises MachineError with the console's
        tail.
        """
        started = time.monotonic()
        while True:
            if self._process.poll() is not None:
                raise MachineError(f"the VM exited during boot: {self.console_tail()}")
            try:
                self.run("true", deadline=60)
            except MachineError:
                if time.monotonic() - started > _BOOT_SECONDS:
                    raise MachineError(
                        f"the VM did not boot within {_BOOT_SECONDS:g} s: {self.console_tail()}"
                    ) from None
                time.sleep(0.5)
            else:
                return time.monotonic() - started

    def reboot(self) -> None:
        """Reboot through systemd, and wait until ssh works again. Raises MachineError."""
        ask = "cat /proc/sys/kernel/random/boot_id"
        before, give_up = self.run(ask), time.monotonic() + 2 * _BOOT_SECONDS
        with suppress(MachineError):  # the connection may end first
            self.run("systemctl reboot")
        while time.monotonic() < give_up:
            with suppress(MachineError):
                if self.run(ask, deadline=60) != before:
                    return
            time.sleep(2)
        raise MachineError(f"the VM did not reboot: {self.console_tail()}")

    def console_tail(self) -> str:
        """Return the end of the serial console's output, which is readable even if the VM hangs."""
        return self._console.read_text(errors="replace").strip()[-2000:] or "(no console output)"


@contextmanager
def running(
    image: Image, *, processors: int = 2, memory: int = 3072, devices: Sequence[str] = ()
) -> Iterator[Machine]:
    """Boot a VM for the duration of the block. `memory` is in MiB, `devices` are for QEMU. Raises MachineError."""
    with tempfile.TemporaryDirectory(prefix="swarmpy-qemu-") as place:
        console, port = Path(place) / "console", _free_port()
        with (Path(place) / "words").open("w+b") as words:
            process = subprocess.Popen(
                [*_WRAPPER, *_command(image, console, port, processors, memory), *devices],
                stdin=subprocess.DEVNULL, stdout=words, stderr=words, start_new_session=True,
                env={"PATH": PATH, "TMPDIR": place},
            )  # fmt: skip
            machine = Machine(process, port, image.key, console)
            console.touch()
            try:
                machine.await_boot()
                yield machine
            except MachineError as error:
                words.seek(0)
                said = words.read().decode(errors="replace").strip()
                raise MachineError(f"{error}\n{said}".rstrip()) from None
            finally:
                _kill(process)


@contextmanager
def running_pair(image: Image) -> Iterator[tuple[Machine, Machine]]:
    """Boot two VMs whose eth1 are connected to each other. Raises MachineError.

    Each has one CPU. With two, Debian 13's kernel can panic under QEMU 7.2 (`Oops: int3`) when it patches code that
    the other CPU is running.
    """
    with tempfile.TemporaryDirectory(prefix="swarmpy-link-") as place:

        def link(own: int, other: int) -> list[str]:
            ends = f"local.type=unix,local.path={place}/{own},remote.type=unix,remote.path={place}/{other}"
            card = f"virtio-net-pci,netdev=link,mac=52:54:00:00:03:0{own}"
            return ["-netdev", f"dgram,id=link,{ends}", "-device", card]

        with (
            running(image, processors=1, devices=link(1, 2)) as first,
            running(image, processors=1, devices=link(2, 1)) as second,
        ):
            yield first, second


def _command(image: Image, console: Path, port: int, processors: int, memory: int) -> Sequence[str]:
    return [
        EMULATOR, "-accel", "tcg,thread=multi", "-cpu", CPU, "-smp", str(processors), "-m", str(memory),
        "-nodefaults", "-display", "none",
        "-kernel", str(image.kernel), "-initrd", str(image.initrd), "-append", _KERNEL_ARGUMENTS,
        "-drive", f"file={image.disk},if=virtio,format=raw,snapshot=on,cache=unsafe",
        "-netdev", f"user,id=net,restrict=on,hostfwd=tcp:127.0.0.1:{port}-:22",
        "-device", "virtio-net-pci,netdev=net", "-device", "virtio-rng-pci", "-serial", f"file:{console}",
    ]  # fmt: skip


def _free_port() -> int:
    with socket.socket() as probe:
        probe.bind(("127.0.0.1", 0))
        return int(probe.getsockname()[1])


def _kill(process: subprocess.Popen[bytes]) -> None:
    """Kill the VM, discarding its state."""
    with suppress(ProcessLookupError):
        os.killpg(process.pid, signal.SIGKILL)
    process.wait()
