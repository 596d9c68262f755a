"""Builds the kernel modules that a whole node needs and Debian's User-mode Linux lacks: nftables for IP, and
connection tracking with zones.

`python -m tests.uml.netfilter` puts them with the stock modules into ~/.cache/swarmpy-uml, once for each kernel.
That takes about a minute.
"""

import os
import re
import shutil
import subprocess
import tempfile
from pathlib import Path

from tests.uml import machine

CACHE = Path.home() / ".cache" / "swarmpy-uml"
_OPTIONS = (
    "NF_TABLES_INET=y", "NF_TABLES_IPV4=y", "NF_TABLES_IPV6=y", "NF_CONNTRACK_ZONES=y", "NFT_NAT=m",
    "NFT_FIB_INET=m", "NFT_FIB_IPV4=m", "NFT_FIB_IPV6=m",
)  # fmt: skip
_TARGETS = {
    "net/netfilter": (
        "nf_conntrack nf_conntrack_netlink nf_nat nf_tables nft_chain_nat nft_nat nft_masq nft_redir nft_ct "
        "nft_fib nft_fib_inet nft_reject_inet xt_conntrack xt_nat xt_MASQUERADE xt_REDIRECT"
    ),
    "net/netfilter/ipvs": "ip_vs ip_vs_rr ip_vs_wrr",
    "net/ipv4/netfilter": "nf_defrag_ipv4 nft_fib_ipv4 nft_reject_ipv4 iptable_nat",
    "net/ipv6/netfilter": "nf_defrag_ipv6 nft_fib_ipv6 nft_reject_ipv6 ip6table_nat",
}
_UNUSED_SOURCE = ("drivers/*.[ch]", "sound/*.[ch]", "arch/*/boot/dts")


def _run(*command: str | Path, cwd: Path | None = None) -> str:
    environment = {"PATH": machine.PATH, "TMPDIR": "/dev/shm", "KBUILD_MODPOST_WARN": "1"}
    done = subprocess.run(command, cwd=cwd, env=environment, capture_output=True, text=True, check=False)
    if done.returncode:
        raise machine.MachineError(f"{command[0]} failed: {done.stderr[-2000:]}")
    return done.stdout


def _release() -> str:
    return _run(machine.KERNEL, "--version").strip()


def modules() -> Path:
    """Return a directory like `machine.MODULES` with the added modules, after building them if necessary."""
    release = _release()
    if not (CACHE / release).is_dir():
        CACHE.mkdir(parents=True, exist_ok=True)
        with tempfile.TemporaryDirectory(dir=CACHE) as place:
            source = _fetch_source(release, Path(place))
            _combine(release, _build(source), source, Path(place)).rename(CACHE / release)
    return CACHE


def _fetch_source(release: str, place: Path) -> Path:
    package = "linux-source-" + ".".join(release.split(".")[:2])
    versions = re.findall(rf"\| +({re.escape(release)}-\S+)", _run("apt-cache", "madison", package))
    if not versions:
        raise machine.MachineError(f"apt has no {package} {release}: upgrade user-mode-linux")
    subprocess.run(["apt-get", "download", "-qq", f"{package}={versions[0]}"], cwd=place, check=True)
    _run("dpkg-deb", "--extract", next(place.glob("*.deb")), place)
    excluded = [f"--exclude={package}/{pattern}" for pattern in _UNUSED_SOURCE]
    _run("tar", "-xf", place / f"usr/src/{package}.tar.xz", "-C", place, *excluded)
    return place / package


def _build(source: Path) -> list[str]:
    added = "".join(f"CONFIG_{option}\n" for option in _OPTIONS)
    (source / ".config").write_text(_run(machine.KERNEL, "--showconfig") + added)
    targets = [f"{folder}/{name}.ko" for folder, names in _TARGETS.items() for name in names.split()]
    make = ("make", "ARCH=um", f"-j{os.cpu_count()}", "KCFLAGS=-g0")
    _run(*make, "olddefconfig", "modules_prepare", cwd=source)
    _run(*make, *targets, cwd=source)
    return targets


def _combine(release: str, targets: list[str], source: Path, place: Path) -> Path:
    """Copy the stock modules, except those that use nf_conntrack, whose structures zones change."""
    tree = place / "root/lib/modules" / release
    shutil.copytree(machine.MODULES / release, tree, symlinks=True)
    for line in (tree / "modules.dep").read_text().splitlines():
        module, _, needs = line.partition(":")
        if "/nf_conntrack.ko" in needs:
            (tree / module).unlink()
    for target in targets:
        shutil.copy(source / target, tree / "kernel" / target)
    _run("depmod", "--basedir", place / "root", release)
    return tree


if __name__ == "__main__":
    print(modules())
