"""The checks of `swarmpy doctor`: pure functions from what was observed to findings."""

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from datetime import datetime
from typing import Any, Literal

from swarmpy.host import kernels, versions
from swarmpy.host.processes import Outdated
from swarmpy.model import haproxy, restic, rsync

PORTS = ((2377, "tcp"), (4789, "udp"), (7946, "udp"))
"""A node's default ports: cluster management, VXLAN, and probes between nodes."""
OPTIONAL_MODULES = {
    "ip_vs": "--balancer ipvs",
    "ip_vs_rr": "--balancer ipvs",
    "ip_vs_wrr": "canaries with --balancer ipvs",
    "esp4": "encrypted overlay networks",
}
MIB = 1 << 20
DISK_NEEDED, DISK_ADVISED = 64 * MIB, 1024 * MIB
"""Free disk space in bytes. A manager refuses to start with less than `DISK_NEEDED`."""
RENEWAL_OVERDUE = 0.9
"""Fraction of a certificate's lifetime after which its renewal is overdue."""

DENIED = "no permission to connect"

Json = Mapping[str, Any]


@dataclass(frozen=True, slots=True)
class Finding:
    """The result of one check. Every warning and error has a `fix`."""

    check: str
    status: Literal["ok", "warning", "error"]
    message: str
    fix: str = ""


@dataclass(frozen=True, slots=True)
class Observed:
    """The observed state of this host and its node."""

    now: datetime
    kernel: str
    missing_modules: frozenset[str] | None = frozenset()
    """None if it is not known."""
    libnftables: bool = True
    gnu_tar: bool = True
    rsync: bool = True
    restic: bool = True
    rclone: bool = True
    git: bool = True
    ssh: bool = True
    haproxy: bool = True
    keepalived: bool = True
    wireguard: bool = True
    """Whether the kernel has WireGuard, or wireguard-go is installed."""
    drbd_utils: bool = True
    drbd_module: bool = True
    next_kernel_without_drbd: str = ""
    """The release of the newest installed kernel, if that has no DRBD."""
    buildx: bool | None = None
    """Whether the docker CLI has its buildx plugin. None if that was not checked."""
    engine: Json | None = None
    """The Engine's own /info, or None with `engine_error`."""
    engine_error: str = ""
    engine_config_error: str = ""
    status: Json | None = None
    """The daemon's /swarmpy/v1/status, or None with `daemon_error`."""
    daemon_error: str = ""
    bound_ports: frozenset[tuple[int, str]] = frozenset()
    managers: Mapping[str, str] = field(default_factory=dict)
    """The connection error for each manager address; "" if it is reachable."""
    free_bytes: Mapping[str, int] = field(default_factory=dict)
    clock_synchronized: bool | None = True
    lacks_shutdown_unit: bool = False
    """Whether swarmpy.service is active without swarmpy-shutdown.service."""
    needs_reboot: bool = False
    outdated: Sequence[Outdated] = ()

    @property
    def node(self) -> Json:
        """The daemon's view of this node; empty if it does not answer."""
        node: Json = (self.status or {}).get("node", {})
        return node


def findings(seen: Observed) -> list[Finding]:
    """Run all applicable checks."""
    checks = (
        _daemon,
        _shutdown,
        _reboot,
        _updates,
        _engine,
        _docker_swarm,
        _kernel,
        _tar,
        _rsync,
        _restic,
        _git,
        _haproxy,
        _keepalived,
        _wireguard,
        _drbd,
        _builder,
        _ports,
        _disk,
        _clock,
        _quorum,
        _certificate,
        _ingress_isolation,
    )
    return [finding for check in checks for finding in check(seen)]


def _unanswered(check: str, error: str, fix: str) -> Finding:
    return Finding(
        check, "error", error, "Use sudo, or join the group docker." if error.startswith(DENIED) else fix
    )


def _daemon(seen: Observed) -> Iterator[Finding]:
    if seen.status is None:
        fix = "Run `systemctl start swarmpy`, or `swarmpy install` if there is no such service."
        yield _unanswered("daemon", seen.daemon_error, fix)
    elif seen.node["state"] == "locked":
        fix = "Run `swarmpy swarm unlock` and enter the cluster's unlock key."
        yield Finding("daemon", "error", "this manager is locked and takes no part in the cluster", fix)
    elif seen.node["error"]:
        yield Finding("daemon", "error", seen.node["error"], "See `journalctl -u swarmpy` for the details.")
    else:
        role = "a manager" if seen.node["manager"] else "a worker"
        where = {"inactive": "not in a cluster", "pending": "joining"}.get(seen.node["state"], role)
        yield Finding("daemon", "ok", f"swarmpy {seen.status['version']}, {where}")


def _shutdown(seen: Observed) -> Iterator[Finding]:
    if seen.lacks_shutdown_unit:
        message = "swarmpy-shutdown.service is not active, so a reboot gives tasks no grace period"
        yield Finding("shutdown", "warning", message, "Run `swarmpy install`.")


def _reboot(seen: Observed) -> Iterator[Finding]:
    if seen.needs_reboot:
        fix = "Run `swarmpy node reboot --all --if-required`."
        yield Finding("reboot", "warning", "installed updates need a reboot", fix)


def _updates(seen: Observed) -> Iterator[Finding]:
    restart = (
        "Run `systemctl restart swarmpy`, which stops no container, on one node at a time. With autolock, "
        "run `swarmpy swarm unlock` on each manager before you restart the next."
    )
    fixes = {
        "keepalived": "Run `swarmpy node reboot NODE`, which first moves its floating addresses.",
        "haproxy": "The daemon reloads it within a minute. If not, `journalctl -u swarmpy` says why.",
        "wireguard-go": "Run `swarmpy node reboot NODE`, since the tunnel is down while it restarts.",
    }
    for name, files in seen.outdated:
        more = f" and {len(files) - 1} more" if len(files) > 1 else ""
        message = f"{name} still runs files that an update has replaced: {min(files)}{more}"
        yield Finding("updates", "warning", message, fixes.get(name, restart))


def _engine(seen: Observed) -> Iterator[Finding]:
    if seen.engine_config_error:
        yield Finding(
            "engine",
            "error",
            seen.engine_config_error,
            "Fix this before the Engine restarts, or it will fail to start.",
        )
    if seen.engine is None:
        fix = (
            "Run `systemctl start docker`. If it is running but hangs, run `systemctl restart docker`, "
            "which stops its containers unless live-restore is on."
        )
        yield _unanswered("engine", seen.engine_error, fix)
        return
    version = str(seen.engine.get("ServerVersion", ""))
    if problem := versions.engine_problem(version):
        yield Finding("engine", "error", problem, "Upgrade the Engine.")
    elif (28, 0) <= (versions.major_minor(version) or (0, 0)) < (29, 1):
        message = (
            f"Docker Engine {version} writes a container's overlay address to /etc/hosts as ::ffff:ADDRESS, "
            "which `hostname -i` and getaddrinfo then return"
        )
        yield Finding("engine", "warning", message, "If this breaks a program, upgrade to Engine 29.1.")
    else:
        yield Finding("engine", "ok", f"Docker Engine {version}")
    if not seen.engine.get("LiveRestoreEnabled"):
        message = "live-restore is off, so restarting the Engine stops its containers"
        fix = "Run `swarmpy install`. If it stays off, check `journalctl -u docker`."
        yield Finding("engine", "warning", message, fix)


def _docker_swarm(seen: Observed) -> Iterator[Finding]:
    if seen.engine is None or "Swarm" not in seen.engine:
        return
    if in_docker_swarm(seen.engine):
        message = "the Engine is part of a Docker swarm, which uses the same ports"
        yield Finding("docker swarm", "error", message, "Run `docker --context default swarm leave`.")
    else:
        yield Finding("docker swarm", "ok", "the Engine is not part of one")


def in_docker_swarm(engine: Json) -> bool:
    """Return whether the Engine's /info shows that it is part of a Docker swarm."""
    return bool((engine.get("Swarm") or {}).get("LocalNodeState", "inactive") != "inactive")


def _kernel(seen: Observed) -> Iterator[Finding]:
    found = list(_kernel_problems(seen))
    yield from found or [Finding("kernel", "ok", f"Linux {seen.kernel} with VXLAN, nftables, IPVS and IPsec")]


def _kernel_problems(seen: Observed) -> Iterator[Finding]:
    if problem := versions.kernel_problem(seen.kernel):
        yield Finding("kernel", "error", problem, "Install a newer kernel and reboot.")
    if not seen.libnftables:
        yield Finding(
            "kernel", "error", "libnftables is not installed", "Run `apt-get install libnftables1`."
        )
    fix = kernels.modules_fix(seen.kernel)
    if seen.missing_modules is None:
        message = f"Linux {seen.kernel} has neither a module index nor a configuration to check"
        yield Finding("kernel", "warning", message, "Reboot if the kernel was upgraded. Otherwise: " + fix)
        return
    if required := sorted(seen.missing_modules - OPTIONAL_MODULES.keys()):
        yield Finding("kernel", "error", f"overlay networks need the modules {', '.join(required)}", fix)
    if optional := sorted(seen.missing_modules & OPTIONAL_MODULES.keys()):
        lost = " and ".join(sorted({OPTIONAL_MODULES[name] for name in optional}))
        yield Finding("kernel", "warning", f"{lost} will not work without {', '.join(optional)}", fix)


def _tar(seen: Observed) -> Iterator[Finding]:
    if not seen.gnu_tar:
        message = "GNU tar is not installed, so this node's volumes cannot be moved, exported or imported"
        yield Finding("tar", "warning", message, "Install the package tar.")


def _git(seen: Observed) -> Iterator[Finding]:
    if not seen.git:
        message = "git is not installed, so this node could deploy no followed stack as the leader"
        yield Finding("git", "warning", message, "Install the package git.")
    if not seen.ssh:
        message = "ssh is not installed, so this node could read no repository over SSH as the leader"
        yield Finding("git", "warning", message, "Install the package openssh-client.")


def _haproxy(seen: Observed) -> Iterator[Finding]:
    if not seen.haproxy:
        message = f"{haproxy.REQUIREMENT} is not installed, so this node cannot serve routes"
        yield Finding("haproxy", "warning", message, "Install the package haproxy.")


def _keepalived(seen: Observed) -> Iterator[Finding]:
    if not seen.keepalived:
        message = "keepalived is not installed, so this node cannot hold a floating address"
        yield Finding("keepalived", "warning", message, "Install the package keepalived.")


def _wireguard(seen: Observed) -> Iterator[Finding]:
    if not seen.wireguard:
        message = "the kernel has no WireGuard, so this node cannot join a cluster that uses it"
        yield Finding("wireguard", "warning", message, "Install the package wireguard-go.")


def _drbd(seen: Observed) -> Iterator[Finding]:
    consequence = "so this node can hold no copy of a replicated volume"
    if not seen.drbd_module:
        fix = kernels.modules_fix(seen.kernel)
        yield Finding("drbd", "warning", f"the kernel has no DRBD, {consequence}", fix)
    elif not seen.drbd_utils:
        message = f"drbd-utils is not installed, {consequence}"
        yield Finding("drbd", "warning", message, "Install the package drbd-utils.")
    elif release := seen.next_kernel_without_drbd:
        message = f"the newest kernel, {release}, has no DRBD, {consequence} after a reboot"
        yield Finding("drbd", "warning", message, kernels.modules_fix(release))


def _rsync(seen: Observed) -> Iterator[Finding]:
    if not seen.rsync:
        message = f"{rsync.REQUIREMENT} is not installed, so tasks are down for all of a volume's move"
        yield Finding("rsync", "warning", message, "Install the package rsync.")


def _restic(seen: Observed) -> Iterator[Finding]:
    if not seen.restic:
        message = (
            f"{restic.REQUIREMENT} is not installed, so this node can neither take nor restore snapshots"
        )
        yield Finding("restic", "warning", message, "Install the package restic.")
    if not seen.rclone:
        message = "rclone is not installed, so this node could not use a configured repository as the leader"
        yield Finding("rclone", "warning", message, "Install the package rclone.")


def _builder(seen: Observed) -> Iterator[Finding]:
    """Report which builder a manager uses.

    The classic builder causes no warning: many clusters build nothing, and some distributions have no buildx.
    """
    if seen.buildx is not None and seen.node.get("manager"):
        classic = "the classic builder; install docker-buildx for BuildKit, as in Docker Compose"
        yield Finding(
            "builder", "ok", f"`stack deploy --build` uses {'BuildKit' if seen.buildx else classic}"
        )


def other_managers(node: Mapping[str, Any]) -> list[str]:
    """Return the addresses of the other managers, to which `doctor` tests the connection.

    The node's own address is left out. A manager never connects to it, and behind NAT may not reach it.
    """
    return [manager["address"] for manager in node["managers"] if manager["id"] != node["id"]]


def _ports(seen: Observed) -> Iterator[Finding]:
    if seen.node.get("state", "inactive") == "inactive":
        taken = [f"{port}/{protocol}" for port, protocol in PORTS if (port, protocol) in seen.bound_ports]
        if not taken:
            yield Finding("ports", "ok", "2377/tcp, 4789/udp and 7946/udp are free")
        elif seen.status is not None:  # an unresponsive daemon may hold them itself
            fix = "Find the program with `ss -lnptu` and stop it."
            yield Finding("ports", "error", f"already in use: {', '.join(taken)}", fix)
        return
    failed = {address: error for address, error in seen.managers.items() if error}
    for address, error in failed.items():
        fix = "Start that manager, or allow TCP to that port from all nodes."
        status: Literal["warning", "error"] = "error" if len(failed) == len(seen.managers) else "warning"
        yield Finding("ports", status, f"cannot connect to the manager at {address}: {error}", fix)
    if not failed:
        yield Finding(
            "ports", "ok", "every manager accepts TCP; `swarmpy net doctor` tests UDP between nodes"
        )


def _disk(seen: Observed) -> Iterator[Finding]:
    for path, free in seen.free_bytes.items():
        message = f"{free // MIB:,} MiB free for {path}"
        if free >= DISK_ADVISED:
            yield Finding("disk", "ok", message)
        else:
            fix = "Free some space with `docker image prune`, or in a cluster with `swarmpy system prune`."
            yield Finding("disk", "error" if free < DISK_NEEDED else "warning", message, fix)


def _clock(seen: Observed) -> Iterator[Finding]:
    if seen.clock_synchronized:
        yield Finding("clock", "ok", "synchronized by NTP")
        return
    state = "not known to be" if seen.clock_synchronized is None else "not"
    message = f"{state} synchronized; nodes whose clocks differ may reject each other's certificates"
    yield Finding("clock", "warning", message, "Install systemd-timesyncd or chrony.")


def _quorum(seen: Observed) -> Iterator[Finding]:
    cluster = (seen.status or {}).get("cluster")
    if cluster is None:
        return
    if not cluster["available"]:
        fix = (
            "Try another manager, as this one may be cut off. Otherwise bring back more than half of the "
            "managers. If they are gone for good, run "
            "`swarmpy init --force-new-cluster` on one that is left."
        )
        yield Finding("quorum", "error", cluster["error"], fix)
        return
    total = len(seen.node["managers"])
    reachable = len(cluster["reachable"])
    spare = max(0, reachable - (total // 2 + 1))
    message = f"{reachable} of {total} managers are reachable, and {spare} more may fail"
    if reachable < total:
        fix = "Find the others with `swarmpy node ls`; start them, or demote those that are gone for good."
        yield Finding("quorum", "warning", message, fix)
    elif total == 2:
        yield Finding("quorum", "warning", message, "Add a third manager with `swarmpy node promote`.")
    else:
        yield Finding("quorum", "ok", message)


def _certificate(seen: Observed) -> Iterator[Finding]:
    if not (certificate := seen.node.get("certificate")):
        return
    start, end = (datetime.fromisoformat(certificate[key]) for key in ("not_before", "not_after"))
    until = f"{end:%Y-%m-%d %H:%M} UTC"
    if seen.now < start:
        message = f"not valid before {start:%Y-%m-%d %H:%M} UTC, so this host's clock is behind"
        yield Finding("certificate", "error", message, "Set the clock.")
    elif seen.now > end:
        fix = (
            "If the clock is right and another manager works, run `swarmpy leave --force` and join again. "
            "Never do that on the last manager, which would erase the cluster. A single one renews by itself."
        )
        yield Finding("certificate", "error", f"expired on {until}", fix)
    elif seen.now > start + RENEWAL_OVERDUE * (end - start):
        fix = "Renewal needs a manager with a quorum: see the other findings and `journalctl -u swarmpy`."
        yield Finding("certificate", "warning", f"expires on {until} and is overdue for renewal", fix)
    else:
        yield Finding("certificate", "ok", f"valid until {until}; it is renewed automatically")


def _ingress_isolation(seen: Observed) -> Iterator[Finding]:
    if (seen.status or {}).get("cluster", {}).get("ingress_isolation") is False:
        message = "tasks with a published port or a route can reach each other's unpublished ports"
        fix = (
            "Run `swarmpy swarm update --ingress-isolation on`. Services that do so need an overlay network."
        )
        yield Finding("ingress", "warning", message, fix)
