"""Preflight checks that the host can run a lab. Nothing is installed; `tools/setup.sh` does that."""

import os
import shlex
import shutil
import struct
import subprocess
import sys
from pathlib import Path

from swarmpy.adapters.ipvs import kernel
from swarmpy.lab import engines
from swarmpy.lab.errors import LabError
from swarmpy.ports import NetworkError

_REQUIRED_PROGRAMS = {
    "dockerd": "docker.io",
    "containerd": "containerd",
    "runc": "runc",
    "iptables": "iptables",
    "docker-registry": "docker-registry",
    "pebble": "pebble",
    "curl": "curl",
    "busybox": "busybox-static",
    "ip": "iproute2",
    "nft": "nftables",
    "nsenter": "util-linux",
    "setsid": "util-linux",
    "sysctl": "procps",
}
_SYSTEM_PATH = "/usr/sbin:/sbin:/usr/bin:/bin"
SWARMPY = shlex.quote(str(Path(sys.executable).parent / "swarmpy"))
"""Absolute path of the command, since sudo's PATH does not include the virtual environment."""
SUDO_HINT = f"run it with sudo: sudo {SWARMPY} lab ..."


def check_host(engine_dir: Path | None = None) -> None:
    """Raise LabError if the host lacks the privileges, packages or kernel features that a lab needs."""
    if os.geteuid() != 0:
        raise LabError(f"the lab needs root to create namespaces and network links; {SUDO_HINT}")
    os.environ["PATH"] = f"{os.environ.get('PATH', '')}:{_SYSTEM_PATH}"  # sudo and cron set a minimal PATH
    path = None if engine_dir is None else f"{engines.search_path(engine_dir)}:{os.environ['PATH']}"
    missing = sorted({pkg for name, pkg in _REQUIRED_PROGRAMS.items() if not shutil.which(name, path=path)})
    if "busybox-static" not in missing and not is_static(find_busybox()):
        missing.append("busybox-static")
    if missing:
        raise LabError(
            f"the lab requires missing packages: {' '.join(missing)}; run `make setup`, or: apt-get "
            f"install {' '.join(missing)}"
        )
    for kind, description in (("bridge", "bridges"), ("veth", "veth pairs"), ("vxlan", "VXLAN")):
        _check_link_type(kind, description)


def check_ipvs() -> None:
    """Load the IPVS modules for all nodes. Raises LabError if the host kernel lacks them."""
    try:
        kernel.load_modules()
    except NetworkError as error:
        raise LabError(f"cannot use --balancer ipvs: {error}") from None


def check_delay() -> None:
    """Raise LabError if the host lacks the programs that delay a link."""
    if not all(shutil.which(name) for name in ("dpipe", "vde_plug", "wirefilter")):
        raise LabError("a delay needs VDE's wirefilter: apt-get install vde2")


def find_busybox() -> Path:
    """Return the path of the host's busybox."""
    found = shutil.which("busybox")
    if found is None:
        raise LabError("the lab builds its images from busybox: apt-get install busybox-static")
    return Path(found)


def is_static(program: Path) -> bool:
    """Return whether an ELF binary is statically linked and can run in an otherwise empty image."""
    head = program.read_bytes()[:4096]
    if head[:4] != b"\x7fELF":
        return False
    is_64bit = head[4] == 2
    order = "<" if head[5] == 1 else ">"
    offset = struct.unpack_from(order + ("Q" if is_64bit else "I"), head, 32 if is_64bit else 28)[0]
    size, count = struct.unpack_from(order + "HH", head, 54 if is_64bit else 42)
    kinds = [struct.unpack_from(order + "I", head, offset + i * size)[0] for i in range(count)]
    return 3 not in kinds  # PT_INTERP


def _check_link_type(kind: str, description: str) -> None:
    """Check that a link of type `kind` can be created, using a temporary network namespace."""
    extra = ["id", "1", "dstport", "4789"] if kind == "vxlan" else []
    command = ["unshare", "-n", "ip", "link", "add", "probe0", "type", kind, *extra]
    result = subprocess.run(command, check=False, capture_output=True, text=True)
    if result.stderr.startswith("unshare:"):
        raise LabError(
            f"cannot create namespaces, even as root ({result.stderr.strip()}); in a container, the "
            "lab needs --privileged"
        )
    if result.returncode:
        raise LabError(
            f"this kernel does not support {description} (`ip link add type {kind}`: "
            f"{result.stderr.strip()}); load the {kind} module, or use a kernel that has it"
        )
