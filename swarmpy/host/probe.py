"""Read-only inspection of the host. Most of it does not require root."""

import ctypes
import gzip
import os
import pwd
import re
import shutil
import socket
from collections.abc import Iterable, Mapping
from contextlib import suppress
from importlib import resources
from pathlib import Path

from swarmpy.host.changes import InstallError, run
from swarmpy.host.installation import SHUTDOWN_UNIT, UNIT
from swarmpy.model.text import TextError, decode_text

MODULES = {
    "bridge": "BRIDGE",
    "veth": "VETH",
    "vxlan": "VXLAN",
    "nf_tables": "NF_TABLES",
    "nft_nat": "NFT_NAT",
    "nft_numgen": "NFT_NUMGEN",
    "nft_fib_inet": "NFT_FIB_INET",
    "ip_vs": "IP_VS",
    "ip_vs_rr": "IP_VS_RR",
    "ip_vs_wrr": "IP_VS_WRR",
    "esp4": "INET_ESP",
}
"""The kernel modules that swarmpy uses, with their configuration symbols."""
CONNECT_TIMEOUT = 3.0
_TCP_LISTEN = "0A"


def files(paths: Iterable[Path]) -> dict[Path, str]:
    """Return the text of each of `paths` that exists. Raises InstallError."""
    found = {}
    for path in paths:
        try:
            found[path] = decode_text(path.read_bytes(), str(path))
        except FileNotFoundError:
            continue
        except OSError as error:
            raise InstallError(f"cannot read {path}: {error.strerror}") from None
        except TextError as error:
            raise InstallError(str(error)) from None
    return found


def packaged_units() -> dict[Path, str]:
    """Return the text of this version's systemd units, by the path at which they are installed."""
    package = resources.files("swarmpy.host")
    return {path: package.joinpath(path.name).read_text(encoding="utf-8") for path in (UNIT, SHUTDOWN_UNIT)}


def output(*command: str, user: str = "") -> str | None:
    """Return a program's output, or None if it fails or is not installed."""
    try:
        done = run(command, user)
    except OSError:
        return None
    return None if done.returncode else done.stdout.strip()


def is_active(unit: str) -> bool:
    """Return whether a systemd unit is active."""
    return output("systemctl", "is-active", unit) is not None


def docker_contexts(name: str, users: Iterable[str]) -> dict[str, str]:
    """Return the endpoint of the docker context `name` (or "") for each user who can run `docker`."""
    found = {}
    for user in dict.fromkeys(users):
        with suppress(KeyError):
            pwd.getpwnam(user)
            listed = output("docker", "context", "ls", "--format", "{{.Name}} {{.DockerEndpoint}}", user=user)
            if listed is not None:
                found[user] = dict(line.partition(" ")[::2] for line in listed.splitlines()).get(name, "")
    return found


def loadable_modules(root: Path = Path("/")) -> tuple[str, ...]:
    """Return the `MODULES` that the running kernel has as loadable modules."""
    listed = _listed_modules(root, "modules.dep")
    return tuple(name for name in MODULES if name in listed)


def missing_modules(root: Path = Path("/"), modules: Mapping[str, str] = MODULES) -> frozenset[str] | None:
    """Return the `modules` that are neither built in nor loadable, or None if that cannot be determined."""
    release = os.uname().release
    config = _text(root / "proc/config.gz") or _text(root / f"boot/config-{release}")
    listed = _listed_modules(root, "modules.dep") | _listed_modules(root, "modules.builtin")
    if not (config or listed):
        return None
    return frozenset(
        name
        for name, symbol in modules.items()
        if not (name in listed or f"\nCONFIG_{symbol}=y\n" in config or (root / "sys/module" / name).exists())
    )


def has_wireguard() -> bool:
    """Return whether the kernel may have WireGuard, or wireguard-go is installed."""
    return not missing_modules(modules={"wireguard": "WIREGUARD"}) or bool(shutil.which("wireguard-go"))


def has_drbd_module() -> bool:
    """Return whether the kernel may have DRBD."""
    return not missing_modules(modules={"drbd": "BLK_DEV_DRBD"})


def has_drbd_utils() -> bool:
    """Return whether drbd-utils is installed, in a directory that only root may have on its PATH."""
    return bool(shutil.which("drbdsetup", path="/usr/local/sbin:/usr/sbin:/sbin:/usr/bin"))


def _listed_modules(root: Path, index: str) -> set[str]:
    text = _text(root / "lib/modules" / os.uname().release / index)
    return {name.replace("-", "_") for name in re.findall(r"^[^:\n]*/([\w-]+)\.ko", text, re.MULTILINE)}


def _text(path: Path) -> str:
    try:
        data = path.read_bytes()
        if path.suffix == ".gz":
            data = gzip.decompress(data)
        return data.decode(errors="replace")
    except OSError:
        return ""


def has_libnftables() -> bool:
    """Return whether libnftables, which programs the firewall and load balancers, can be loaded."""
    try:
        ctypes.CDLL("libnftables.so.1")
    except OSError:
        return False
    return True


def bound_ports() -> frozenset[tuple[int, str]]:
    """Return (port, "tcp" or "udp") for all listening TCP and bound UDP sockets."""
    found = set()
    for table in ("tcp", "tcp6", "udp", "udp6"):
        for line in _text(Path("/proc/net", table)).splitlines()[1:]:
            _, local, _, state, *_ = line.split()
            if state == _TCP_LISTEN or table.startswith("udp"):
                found.add((int(local.rpartition(":")[2], 16), table[:3]))
    return frozenset(found)


def connect_error(address: str) -> str:
    """Try a TCP connection to HOST:PORT and return the error, or "" on success."""
    host, _, port = address.rpartition(":")
    try:
        socket.create_connection((host.strip("[]"), int(port)), CONNECT_TIMEOUT).close()
    except (OSError, ValueError) as error:
        return getattr(error, "strerror", None) or str(error)
    return ""


def free_bytes(path: Path) -> int:
    """Return the free bytes on the file system that holds, or would hold, `path`."""
    for place in (path, *path.parents):
        with suppress(OSError):
            return shutil.disk_usage(place).free
    return 0


def clock_synchronized() -> bool | None:
    """Return whether the clock is synchronized by NTP, or None if systemd cannot be queried."""
    return {"yes": True, "no": False}.get(
        output("timedatectl", "show", "--value", "-p", "NTPSynchronized") or ""
    )
