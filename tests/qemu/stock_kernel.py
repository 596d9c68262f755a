"""Runs a command on Debian's own kernel in QEMU, with the host's file system as the read-only root.

It is for what User-mode Linux cannot do, such as nftables rules for IP. Unlike `python -m tests.qemu`, it builds
no disk: `python -m tests.qemu.stock_kernel` only unpacks the kernel's package into ~/.cache/swarmpy-kernel.
"""

import shlex
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from pathlib import Path

from tests import debian
from tests.qemu.errors import MachineError
from tests.qemu.image import DEBIAN_12, ROOT
from tests.qemu.machine import CPU, EMULATOR, KERNEL_TUNING, PATH

UNPACKED = Path.home() / ".cache" / "swarmpy-kernel" / DEBIAN_12.suite
_BOOT_MODULES = ("virtio_pci", "9pnet_virtio", "9p")
_LAB_MODULES = ("overlay", "br_netfilter", "veth", "vxlan", "ip_vs", "ip_vs_rr", "nf_conntrack_netlink")
_INIT = """#!/busybox sh
for module in {modules}; do /busybox insmod /$module; done
/busybox mkdir /host
/busybox mount -t 9p -o ro,trans=virtio,cache=loose,msize=512000 host /host
/busybox mount -t proc proc /host/proc
/busybox mount -t sysfs sysfs /host/sys
/busybox mount -t devtmpfs dev /host/dev
/busybox mount -t tmpfs -o mode=755 run /host/run
/busybox cp /busybox /modprobe /work /host/run
echo /run/modprobe >/host/proc/sys/kernel/modprobe
exec /busybox switch_root /host /run/busybox sh /run/work
"""
_WORK = """export PATH={path}
ip link set lo up
/run/modprobe --all {modules} && cd {root} && env {settings} {command}
echo "exit status $?"
/run/busybox poweroff -f
"""


def run(
    command: Sequence[str], environment: Mapping[str, str], *, modules: Sequence[str], deadline: float
) -> str:
    """Load kernel modules, run the command in the project directory and return its output.

    Raises MachineError unless it succeeds.
    """
    with _command_line(command, environment, modules, ("-cpu", "max,la57=off", "-m", "1024")) as line:
        try:
            done = subprocess.run(
                line, stdin=subprocess.DEVNULL, capture_output=True, timeout=deadline, check=False
            )
        except subprocess.TimeoutExpired as error:
            so_far = (error.stdout or b"").decode(errors="replace")
            raise MachineError(f"the VM did not end within {deadline:.0f} s; so far:\n{so_far}") from None
    output = (done.stdout + done.stderr).decode(errors="replace")
    if "exit status 0" not in output.splitlines():
        raise MachineError(f"the command in the VM failed:\n{output}")
    return output


def run_with_lab(
    command: Sequence[str], environment: Mapping[str, str], tell: Callable[[str], None], *, deadline: float
) -> str:
    """Like `run`, in a VM that can hold a lab. Each line of the output goes to `tell` as it appears."""
    command = ["sh", str(Path(__file__).with_name("lab.sh")), *command]
    hardware = ("-cpu", f"{CPU},+rdrand", "-smp", "2", "-m", "4096")
    output = ""
    with _command_line(command, environment, _LAB_MODULES, hardware) as line:
        bounded = ["setpriv", "--pdeathsig", "TERM", "timeout", str(deadline), *line]
        with subprocess.Popen(
            bounded, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, text=True, errors="replace"
        ) as process:
            try:
                for printed in process.stdout:
                    if printed == "exit status 0\n":
                        return output
                    tell(printed.rstrip())
                    output += printed
            finally:
                process.terminate()
    raise MachineError(f"the command in the VM failed, or did not end within {deadline:.0f} s")


@contextmanager
def _command_line(
    command: Sequence[str], environment: Mapping[str, str], modules: Sequence[str], hardware: Sequence[str]
) -> Iterator[list[str | Path]]:
    [kernel] = UNPACKED.glob("boot/vmlinuz-*")
    settings = {"HOME": "/run", "TMPDIR": "/run", "PYTHONDONTWRITEBYTECODE": "1", **environment}
    work = _WORK.format(
        path=PATH, root=shlex.quote(str(ROOT)), command=shlex.join(command), modules=shlex.join(modules),
        settings=shlex.join(f"{name}={value}" for name, value in settings.items()),
    )  # fmt: skip
    with tempfile.TemporaryDirectory(prefix="swarmpy-qemu-") as place:
        initrd = _initrd(Path(place), work)
        yield [
            EMULATOR, "-accel", "tcg", *hardware, "-nodefaults", "-display", "none",
            "-no-reboot", "-serial", "stdio", "-kernel", kernel, "-initrd", initrd, "-device", "virtio-rng-pci",
            "-append", f"console=ttyS0 quiet panic=-1 {KERNEL_TUNING}",
            "-virtfs", "local,path=/,mount_tag=host,security_model=none,readonly=on,multidevs=remap",
        ]  # fmt: skip


def run_tests(selection: str, environment: Mapping[str, str]) -> str:
    """Run pytest with as few imports as possible, since they are slow in the emulator. See `run`."""
    command = [
        sys.executable,
        "-m",
        "pytest",
        "-q",
        "--tb=short",
        "--color=no",
        "--assert=plain",
        "--noconftest",
    ]
    command += ["-p", "no:cacheprovider", "-p", "asyncio", "-p", "timeout", "-o", "timeout=600", selection]
    settings = {**environment, "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"}
    return run(command, settings, modules=("ip_tables", "ip6_tables"), deadline=840)


def _initrd(place: Path, work: str) -> Path:
    """Pack busybox, the modules that mount the host's file system, and the scripts."""
    [release] = UNPACKED.glob("lib/modules/*")
    modprobe = [str(shutil.which("modprobe", path=PATH)), "--dirname", str(UNPACKED)]
    query = [*modprobe, "--set-version", release.name, "--show-depends", "--all", *_BOOT_MODULES]
    listed = subprocess.check_output(query, text=True).splitlines()
    modules = list(dict.fromkeys(Path(line.split()[1]) for line in listed if line.startswith("insmod ")))
    tree = place / "tree"
    tree.mkdir()
    for source in (*modules, Path(str(shutil.which("busybox", path=PATH)))):
        shutil.copy(source, tree)
    for name, text in (
        ("init", _INIT.format(modules=" ".join(module.name for module in modules))),
        ("modprobe", f'#!/bin/sh\nexec {shlex.join(modprobe)} "$@"\n'),
        ("work", work),
    ):
        (tree / name).write_text(text)
        (tree / name).chmod(0o755)
    subprocess.run(["sh", "-c", "ls | ./busybox cpio -o -H newc >../initrd"], cwd=tree, check=True)
    return place / "initrd"


def unpack() -> None:
    """Download the kernel once, and index the modules that a VM can use. Raises DownloadError."""
    if UNPACKED.is_dir():
        return
    UNPACKED.parent.mkdir(parents=True, exist_ok=True)
    with tempfile.TemporaryDirectory(dir=UNPACKED.parent) as place, debian.suite(DEBIAN_12.suite) as suite:
        root, package = Path(place, "root"), suite.dependency("linux-image-amd64")
        subprocess.run(["dpkg-deb", "--extract", suite.download(package, Path(place)), root], check=True)
        [modules] = root.glob("lib/modules/*")
        for unused in (*modules.glob("kernel/drivers/*"), modules / "kernel/sound"):
            if unused.name not in ("net", "virtio"):
                shutil.rmtree(unused)
        subprocess.run(["depmod", "--basedir", root, modules.name], check=True)
        root.rename(UNPACKED)


if __name__ == "__main__":
    unpack()
