"""The daemon's entry point and composition root: wires up the real adapters, signals and logging."""

import argparse
import asyncio
import errno
import faulthandler
import grp
import ipaddress
import logging
import os
import shutil
import signal
import subprocess
import sys
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from functools import cache
from pathlib import Path
from typing import Any

import uvloop

from swarmpy import __version__, dns_standby
from swarmpy.adapters import ca_store
from swarmpy.adapters.balancer_fallback import FallbackBalancer, MigratingBalancer, preferred_name
from swarmpy.adapters.clock import SystemClock, SystemEntropy
from swarmpy.adapters.disk import FileDisk
from swarmpy.adapters.dns import NetworkDnsServers, StandbySupervisor
from swarmpy.adapters.docker import DockerEngine
from swarmpy.adapters.docker.task_access import EngineTaskAccess
from swarmpy.adapters.doctor import DoctorCommand
from swarmpy.adapters.driver import NetworkDriver
from swarmpy.adapters.gc_tuning import GcTuner
from swarmpy.adapters.ipvs import IpvsBalancer, drain_ipvs
from swarmpy.adapters.linux import descriptors, priority
from swarmpy.adapters.linux.bind_sources import HostBindSources
from swarmpy.adapters.linux.connections import KernelConnections
from swarmpy.adapters.linux.devices import DeviceFiles
from swarmpy.adapters.linux.interfaces import (
    has_address,
    has_interface,
    interfaces,
    source_address_for,
    wait_for_change,
)
from swarmpy.adapters.linux.ipsec import KernelIpsec
from swarmpy.adapters.linux.netns import mounts_are_slave
from swarmpy.adapters.linux.sandboxes import MountWatcher
from swarmpy.adapters.linux.sockets import ProcSockets
from swarmpy.adapters.linux.systemd import ReadinessNotifier
from swarmpy.adapters.linux.task_mounts import ProtocolFactory, TmpfsMounts, remove_all_mounts
from swarmpy.adapters.linux.vmstat import read_counters
from swarmpy.adapters.log_stream import LogStream
from swarmpy.adapters.nftables import NftBalancer, NftFirewall, NftMesh
from swarmpy.adapters.nftables.dns_bypass import DnsBypassBalancer
from swarmpy.adapters.nftables.listeners import can_redirect
from swarmpy.adapters.overlay import KernelOverlay
from swarmpy.adapters.overlay.path_probes import KernelPathProber
from swarmpy.adapters.prober import UdpProber
from swarmpy.adapters.volumes.engine import EngineVolumes
from swarmpy.adapters.wire import TlsTransport
from swarmpy.adapters.wire.bootstrap import bootstrap_call, fetch_bundle
from swarmpy.adapters.wire.errors import parse_address
from swarmpy.adapters.wire.listener import bind
from swarmpy.api.metrics.endpoint import MetricsListener
from swarmpy.api.server import ApiServer, engine_path
from swarmpy.cli.format.human import escape_control
from swarmpy.cli.parser.argparse_errors import DockerStyleParser
from swarmpy.features.addresses.adapter.dns import DnsClient
from swarmpy.features.addresses.adapter.vrrp.host import KeepalivedHost
from swarmpy.features.addresses.feature import Addresses
from swarmpy.features.checkpoints.adapter import make_checkpoint_ports
from swarmpy.features.checkpoints.feature import Checkpoints
from swarmpy.features.clones.feature import Clones
from swarmpy.features.dashboard.adapter.process import ChildServer
from swarmpy.features.dashboard.feature import Dashboard
from swarmpy.features.data_rollback.feature import DataRollback
from swarmpy.features.disks.adapter.resources import ProcResources
from swarmpy.features.disks.adapter.storage import DockerStorage
from swarmpy.features.disks.adapter.tester import FileTester
from swarmpy.features.disks.feature import DiskFailures, Disks
from swarmpy.features.disks.port import DiskPorts
from swarmpy.features.git.adapter import make_ports as make_git_ports
from swarmpy.features.git.feature import Git
from swarmpy.features.history.adapter.records import SqliteRecords
from swarmpy.features.history.adapter.usage import CgroupUsage
from swarmpy.features.history.feature import Charts, History
from swarmpy.features.history.port.logs import KeptLogs
from swarmpy.features.images.adapter.engine import DockerImages
from swarmpy.features.images.adapter.store import FileBlobStore
from swarmpy.features.images.feature import Images
from swarmpy.features.images.port import ImagePorts
from swarmpy.features.memory.adapter import KernelMemory
from swarmpy.features.memory.feature import Memory
from swarmpy.features.notifications.adapter.messenger import AppriseMessenger
from swarmpy.features.notifications.feature import Notifications
from swarmpy.features.oneoff.adapter import EngineConsoles
from swarmpy.features.oneoff.feature import OneOffs
from swarmpy.features.replication.adapter.host import DrbdHost
from swarmpy.features.replication.adapter.space import STORAGE
from swarmpy.features.replication.feature import Replication
from swarmpy.features.routes.adapter.acme import AcmeClient
from swarmpy.features.routes.adapter.proxy.host import HAProxyHost
from swarmpy.features.routes.feature import Routes
from swarmpy.features.snapshots.adapter.host import SnapshotHost
from swarmpy.features.snapshots.feature import Snapshots
from swarmpy.features.stacks.feature import Stacks
from swarmpy.features.status.feature import Overview
from swarmpy.features.takeover.feature import Takeovers
from swarmpy.features.users.feature import Users
from swarmpy.features.wireguard.feature import WireGuard
from swarmpy.model.labels.devices import MAX_ENTRIES, parse_pattern
from swarmpy.model.network.tunnels import DEVICE
from swarmpy.model.restic import STORE_DIRECTORY
from swarmpy.node import record
from swarmpy.node.dependencies import Interface
from swarmpy.node.feature import Feature, rules_of
from swarmpy.node.node import Node
from swarmpy.pki.authorization import RevocationList
from swarmpy.pki.encryption import KEY_FILE, Encryptor
from swarmpy.pki.identity import IdentityHolder
from swarmpy.pki.keyring import FileKeyring, Keyring
from swarmpy.ports import (
    Balancer,
    Body,
    Disk,
    NetworkPorts,
    RaftMember,
    ReplicatedLog,
    RpcTransport,
    StateMachine,
    TransportError,
)
from swarmpy.streams import lateness
lazy from swarmpy.adapters.raft.log import RaftLog
lazy from swarmpy.features.history.adapter.logs import FileLogs
lazy from swarmpy.features.takeover.adapter import EngineProjects
lazy from swarmpy.features.wireguard.adapter.tunnels import WireGuardTunnels
lazy from swarmpy.features.wireguard.port import Tunnels

logger = logging.getLogger("swarmpy")

STATE_DIR = "/var/lib/swarmpy"
SOCKET = "/run/swarmpy/swarmpy.sock"
ENGINE = "unix:///var/run/docker.sock"
STDERR = 2
READY_TIMEOUT = 20.0
"""Maximum seconds that the Engine's startup at boot waits for this node's network driver."""
NICENESS = -10
"""Keeps the daemon responsive when containers saturate the CPUs. A manager that stalls for a second is
presumed dead, and a stalled agent's load balancers keep sending requests to stopped tasks.
"""
BALANCERS: dict[str, Callable[[], Balancer]] = {
    "nftables": lambda: MigratingBalancer(NftBalancer(), drain_ipvs),
    "ipvs": IpvsBalancer,
}


def make_balancer(option: str, disk: Disk) -> Balancer:
    """Create the load balancer for a value of --balancer.

    Call this before a new node can join a cluster, because the default depends on whether the node is a
    member.
    """
    first = preferred_name(disk, in_cluster=disk.exists(record.FILE))
    names = sorted(BALANCERS, key=lambda name: name != first) if option == "auto" else [option]
    return FallbackBalancer(disk, *(DnsBypassBalancer(BALANCERS[name]()) for name in names))


@cache
def make_tunnels() -> Tunnels:
    """Create the WireGuard adapter. Nodes that do not use WireGuard never import it."""
    return WireGuardTunnels()


class SystemDependencies:
    """The `NodeDependencies` implementation that uses the real adapters."""

    def __init__(
        self,
        state_dir: Path,
        engine_url: str,
        balancer: str = "auto",
        task_api: ProtocolFactory | None = None,
        devices: DeviceFiles | None = None,
        socket: Path = Path(SOCKET),
    ) -> None:
        self.devices = devices
        self.memory_counters = read_counters
        self.wait_for_network = wait_for_change
        self._socket = socket
        self._state_dir = state_dir
        self._engine_url = engine_url
        self._task_api: ProtocolFactory = task_api or (lambda _access: asyncio.Protocol())
        self.clock = SystemClock()
        self.entropy = SystemEntropy()
        self.disk = FileDisk(state_dir)
        # The journal and snapshots each get their own handle and thread, so that other I/O never delays a
        # commit or closes the open journal file.
        self._log_disks = (FileDisk(state_dir), FileDisk(state_dir))
        self.engine = DockerEngine(engine_url)
        self.volumes = EngineVolumes(self.engine.client)
        self.doctor = DoctorCommand(socket)
        self.task_access = EngineTaskAccess(engine_url, self.engine.client)
        self.sockets = ProcSockets(can_redirect)
        self.bind_sources = HostBindSources()
        overlay = KernelOverlay()
        self.network = NetworkPorts(
            overlay=overlay,
            sandboxes=MountWatcher(),
            connections=KernelConnections(),
            balancer=make_balancer(balancer, self.disk),
            mesh=NftMesh(overlay.namespace, engine_started=lambda: self.engine.client.has_answered),
            firewall=NftFirewall(),
            ipsec=KernelIpsec(),
            dns=NetworkDnsServers(
                supervisor=StandbySupervisor(
                    str(state_dir / dns_standby.SOCKET), __version__, dns_standby.make_spawner(state_dir)
                )
            ),
            driver=NetworkDriver(),
            prober=UdpProber(),
            path_prober=KernelPathProber(),
        )
        self.snapshots = SnapshotHost(state_dir, self.disk, self.engine.client, engine_path(engine_url))
        self.features = self._make_features()

    def _make_features(self) -> Sequence[Feature]:
        """Return the features with their real adapters. The simulator lists them in the same order."""
        blobs = FileBlobStore(self._state_dir / "images")
        disks = DiskPorts(ProcResources(self._state_dir), DockerStorage(self.engine.client))
        images = ImagePorts(blobs, DockerImages(self.engine.client, blobs))
        proxies = HAProxyHost()
        space = Disks(disks, blobs)
        drbd = DrbdHost(self.engine.client, self._state_dir)
        self.volumes.replacers.append(drbd.replace)
        records = SqliteRecords(self._state_dir / "history" / "records")
        return [
            Images(images),
            space,
            DiskFailures(FileTester(self._state_dir, ["volumes", STORAGE])),
            Routes(proxies, AcmeClient()),
            Addresses(dns=DnsClient(), vrrp=KeepalivedHost()),
            WireGuard(make_tunnels, lambda: has_interface(DEVICE)),
            Users(),
            Dashboard(ChildServer()),
            OneOffs(EngineConsoles(self.task_access, self.engine.client)),
            Stacks(blobs),
            History(lambda: self._open_logs(proxies)),
            Charts(records, CgroupUsage()),
            Overview(records),
            Snapshots(self.snapshots.restic, self.snapshots.live_volumes, blobs, self.snapshots.files),
            DataRollback(self.snapshots.restic),
            Clones(self.snapshots.restic),
            Takeovers(self._make_projects, self.snapshots.restic, blobs),
            Replication(drbd),
            Checkpoints(
                lambda: make_checkpoint_ports(
                    self.engine.client, self.snapshots.live_volumes(), self.volumes.replacers
                ),
            ),
            Memory(KernelMemory()),
            Notifications(AppriseMessenger(), self.disk),
            Git(
                lambda: make_git_ports(self.engine, self._engine_url, self._state_dir, space.record_build),
                images,
            ),
        ]

    def _make_projects(self) -> EngineProjects:
        return EngineProjects(self.engine.client, self.task_access.layer_databases)

    def _open_logs(self, proxies: HAProxyHost) -> KeptLogs:
        return FileLogs(self._state_dir / "history" / "logs", self.clock, lambda: proxies.current)

    def make_mounts(self, node_id: str) -> TmpfsMounts:
        """Create the task mounts on a tmpfs under /run."""
        return TmpfsMounts(node_id, self._task_api, engine_path(self._engine_url), self._socket)

    def wipe_mounts(self) -> None:
        """Empty the tmpfs under /run."""
        remove_all_mounts()

    def interfaces(self) -> Sequence[Interface]:
        """List the host's own addresses.

        Floating addresses are left out, because they must never become the address of a node.
        """
        floating = KeepalivedHost().in_use()
        return [Interface(name, address) for name, address in interfaces() if address not in floating]

    def has_address(self, address: str) -> bool:
        """Return whether the IP address is local."""
        return has_address(address)

    def source_address_for(self, host: str) -> str:
        """Look up the source address for `host` in the kernel's routing table."""
        return source_address_for(host)

    def free_disk_bytes(self) -> int:
        """Return the free bytes on the state directory's file system, as `df` reports them."""
        return shutil.disk_usage(self._state_dir).free

    async def check_listen(self, listen: str) -> None:
        """Bind and close the sockets that the RPC transport would use."""
        for item in await bind(listen):
            item.close()

    def make_transport(self, identity: IdentityHolder, revoked: RevocationList) -> RpcTransport:
        """Create a mutual TLS transport."""
        return TlsTransport(identity, self.clock, revoked)

    def make_log(
        self,
        member_id: str,
        address: str,
        transport: RpcTransport,
        machine: StateMachine,
        encryptor: Encryptor,
        *,
        bootstrap: bool,
        on_empty_log: Callable[[], None],
    ) -> ReplicatedLog:
        """Create the Raft log under `raft/`."""
        journal, bulk = self._log_disks
        return RaftLog(
            member_id,
            address,
            journal,
            transport,
            self.clock,
            self.entropy,
            machine,
            encryptor,
            bootstrap_members=(RaftMember(member_id, address),) if bootstrap else None,
            snapshot_disk=bulk,
            on_empty_disk=on_empty_log,
        )

    def make_encryptor(self, *, create: bool, unlock_key: str = "") -> Keyring:
        """Return an AES-GCM encryptor that uses the node's data key."""
        return FileKeyring.open(self.disk, create=create, unlock_key=unlock_key)

    async def fetch_bundle(self, address: str, token: str) -> bytes:
        """Fetch the CA bundle pinned by `token`."""
        return await fetch_bundle(address, token)

    async def bootstrap_call(self, address: str, bundle: bytes, method: str, body: Body) -> Body:
        """Make an RPC without a client certificate."""
        return await bootstrap_call(address, bundle, method, body)

    def wipe(self) -> None:
        """Empty the state directory, except for stored snapshots, which may be all that is left of a cluster.

        The membership record goes first, so that an interrupted wipe counts as having left. The key goes
        last, so that the next init or join can detect leftovers.
        """
        with suppress(FileNotFoundError):
            (self._state_dir / record.FILE).replace(self._state_dir / record.LEFT_FILE)
        for disk in self._log_disks:  # an open journal would keep its disk space
            disk.close()
        key_dir = KEY_FILE.partition("/")[0]
        left_file = record.LEFT_FILE
        for entry in sorted(
            self._state_dir.iterdir(), key=lambda item: (item.name == key_dir, item.name == left_file)
        ):
            if entry.name != STORE_DIRECTORY:
                remove_tree(entry)


def remove_tree(path: Path) -> bool:
    """Remove `path` recursively. A mount point is emptied but kept, in which case the result is False."""
    if path.is_symlink() or not path.is_dir():
        path.unlink()
        return True
    if [item for item in path.iterdir() if not remove_tree(item)]:
        return False
    try:
        path.rmdir()
    except OSError as error:
        if error.errno != errno.EBUSY:
            raise
        return False
    return True


def handle_loop_exception(loop: asyncio.AbstractEventLoop, context: dict[str, Any]) -> None:
    """Log an unhandled event loop exception.

    A connection lost during a TLS handshake or shutdown is logged without uvloop's traceback, since the
    connection's user gets the error too.
    """
    error = context.get("exception")
    if isinstance(error, ConnectionError) or "SSL protocol" in str(context.get("message")):
        logger.info("connection lost: error=%s", str(error or "") or context.get("message"))
    else:
        loop.default_exception_handler(context)


async def serve(
    state_dir: Path,
    socket: Path,
    engine_url: str,
    balancer: str = "auto",
    group: str = "",
    metrics_address: str = "",
    *,
    devices: DeviceFiles | None = None,
) -> int:
    """Run the daemon until SIGTERM, SIGINT or SIGPWR, and return the exit status."""
    signals = asyncio.Queue[int]()
    readiness = ReadinessNotifier()
    loop = asyncio.get_running_loop()
    for signum in (signal.SIGTERM, signal.SIGINT, signal.SIGPWR):
        loop.add_signal_handler(signum, signals.put_nowait, signum)
    _check_mount_namespace()
    loop.set_exception_handler(handle_loop_exception)
    # These threads mostly wait for the kernel. Sandboxes alone would use up asyncio's default of six.
    loop.set_default_executor(ThreadPoolExecutor(max_workers=32, thread_name_prefix="asyncio"))

    def task_api(access: str) -> asyncio.BaseProtocol:
        return api.accept(access)

    deps = SystemDependencies(state_dir, engine_url, balancer, task_api, devices, socket)
    node = Node(deps, lambda: api.watch_events())  # noqa: PLW0108  `api` is assigned below
    api = _make_api(node, deps, engine_url, state_dir)
    try:
        socket.parent.mkdir(mode=0o755, parents=True, exist_ok=True)
        await api.start(str(socket), group=_group_id(group))
    except OSError as error:
        print(f"swarmpy: cannot serve the API on {socket}: {error}", file=sys.stderr)  # noqa: T201  the log may be redirected
        return 1
    metrics = MetricsListener(api.metrics)
    if metrics_address and not await _start_metrics(metrics, metrics_address):
        await api.stop()
        return 1
    logger.info("daemon starting: version=%s socket=%s engine=%s", __version__, socket, engine_url)
    heap = GcTuner()
    heap.install()
    background = list(
        map(asyncio.create_task, (heap.run(), deps.snapshots.thaw_abandoned(), lateness.measure()))
    )
    loop.call_later(READY_TIMEOUT, readiness.notify_ready)
    await node.start()
    readiness.notify_ready()
    tasks_stopped = False
    try:
        host_shutdown = await signals.get() == signal.SIGPWR or await asyncio.to_thread(is_host_shutting_down)
        logger.info("daemon stopping: host_shutdown=%s", host_shutdown)
        tasks_stopped = host_shutdown and await node.stop_tasks()
    finally:
        for task in background:
            task.cancel()
        await metrics.stop()
        await api.stop()
        await node.stop(host_shutdown=tasks_stopped)
        await deps.engine.close()
    return 0


def _make_api(node: Node, deps: SystemDependencies, engine_url: str, state_dir: Path) -> ApiServer:
    return ApiServer(
        node,
        engine_url,
        entropy=deps.entropy,
        clock=deps.clock,
        state_dir=state_dir,
        volumes=deps.volumes,
        rules=lambda: rules_of(deps.features),
        handlers=[feature.api_handlers for feature in deps.features],
        listeners=[feature.api_listener for feature in deps.features],
    )


def _check_mount_namespace() -> None:
    if mounts_are_slave():
        logger.warning(
            "daemon is running in a private mount namespace: containers will lose their networks when "
            "it restarts; remove ProtectHome, ProtectKernelModules, PrivateMounts and similar options "
            "from its unit"
        )


async def _start_metrics(listener: MetricsListener, address: str) -> bool:
    """Serve the metrics on a TCP address and return True, or else report why that failed."""
    try:
        await listener.start(await bind(address))
    except TransportError as error:
        reason = getattr(error.__cause__, "strerror", None) or error
        message = f"swarmpy: cannot serve metrics on {address}: {reason}; choose another --metrics-addr"
        print(message, file=sys.stderr)  # noqa: T201  the log may be redirected
        return False
    logger.info("serving metrics: address=%s", address)
    return True


def _group_id(name: str) -> int | None:
    """Look up a group ID. A missing group is not fatal, since root can still use the API."""
    try:
        return grp.getgrnam(name).gr_gid if name else None
    except KeyError:
        logger.warning("API socket group not found, only root can use the API: group=%s", name)
        return None


def is_host_shutting_down() -> bool:
    """Return whether the host is shutting down, according to systemd or else the runlevel."""
    output = _command_output("systemctl", "is-system-running")
    if output and output != ["offline"]:
        return output == ["stopping"]
    return _command_output("who", "-r")[1:2] in (["0"], ["6"])


def _command_output(*command: str) -> list[str]:
    """Run a short command and return its output split into words, or [] if it cannot run or times out."""
    with suppress(OSError, subprocess.TimeoutExpired):
        env = {**os.environ, "LC_ALL": "C"}
        result = subprocess.run(command, capture_output=True, timeout=1, check=False, text=True, env=env)
        return result.stdout.split()
    return []


class EscapingFormatter(logging.Formatter):
    """Escapes control characters in log messages, which quote text from users and other nodes."""

    def formatMessage(self, record: logging.LogRecord) -> str:  # noqa: N802  overrides logging's method
        """Format the record as one line. A traceback is appended later, with its line breaks."""
        return escape_control(super().formatMessage(record))


def _engine_url(text: str) -> str:
    try:
        engine_path(text)
    except ValueError as error:
        raise argparse.ArgumentTypeError(str(error)) from None
    return text


def _metrics_address(text: str) -> str:
    with suppress(TransportError, ValueError):
        host, port = parse_address(text)
        if host:
            ipaddress.ip_address(host)
        if port:
            return text
    raise argparse.ArgumentTypeError(f"the address must be [IP]:PORT, such as 10.0.0.1:9324, not {text!r}")


def _device_pattern(text: str) -> str:
    try:
        return parse_pattern(text)
    except ValueError as error:
        raise argparse.ArgumentTypeError(str(error)) from None


def _allowed_devices(options: argparse.Namespace) -> DeviceFiles | None:
    if len(options.allow_device) > MAX_ENTRIES:
        parser().error(f"--allow-device can be given at most {MAX_ENTRIES} times: use wildcards")
    if options.allow_privileged or options.allow_device:
        return DeviceFiles(options.allow_privileged, options.allow_device)
    return None


def parser() -> DockerStyleParser:
    """Build the option parser of `swarmpy daemon`."""
    options = DockerStyleParser(prog="swarmpy daemon", description="Run the node daemon in the foreground")
    options.add_argument(
        "--state-dir", default=STATE_DIR, type=Path, help="State directory (default %(default)s)"
    )
    options.add_argument(
        "--socket", default=SOCKET, type=Path, help="Path of the API socket (default %(default)s)"
    )
    options.add_argument(
        "--group", default="", help="Group whose members may use the API socket (root-equivalent access)"
    )
    options.add_argument(
        "--engine", default=ENGINE, type=_engine_url, help="Docker Engine address (default %(default)s)"
    )
    options.add_argument(
        "--balancer",
        default="auto",
        choices=("auto", *BALANCERS),
        help="Service load balancer; auto keeps the node's current one, and on a new node uses IPVS if the "
        "kernel has it (default %(default)s)",
    )
    options.add_argument(
        "--metrics-addr",
        type=_metrics_address,
        metavar="[IP]:PORT",
        help="Also serve Prometheus metrics on this TCP address, without authentication",
    )
    options.add_argument(
        "--allow-privileged",
        action="store_true",
        help="Run tasks that are privileged or have device cgroup rules",
    )
    options.add_argument(
        "--allow-device",
        action="append",
        default=[],
        type=_device_pattern,
        metavar="PATTERN",
        help="Let tasks use the matching devices, such as /dev/ttyUSB* or nvidia.com/gpu=*; repeatable",
    )
    options.add_argument(
        "--log-level",
        default="info",
        choices=("debug", "info", "warning", "error"),
        help="Log level (default %(default)s)",
    )
    return options


def main(argv: list[str] | None = None) -> int:
    """Run `swarmpy daemon`."""
    options = parser().parse_args(argv)
    devices = _allowed_devices(options)
    handler = logging.StreamHandler(LogStream(STDERR))
    handler.setFormatter(EscapingFormatter("%(asctime)s %(levelname)s %(name)s: %(message)s"))
    logging.basicConfig(level=options.log_level.upper(), handlers=[handler])
    logging.getLogger("aiohttp.access").setLevel(logging.WARNING)
    if os.geteuid() != 0:
        logger.error("the daemon must run as root: it manages the Docker Engine and the node's network")
        return 1
    try:
        options.state_dir.mkdir(mode=0o700, parents=True, exist_ok=True)
    except OSError as error:
        logger.error("cannot create the state directory, check --state-dir: error=%s", error)
        return 1
    faulthandler.enable()  # a crash in native code would otherwise leave nothing in the log
    priority.set_niceness(NICENESS)
    priority.protect_self()
    descriptors.raise_nofile_limit()
    ca_store.disable_strict_checks()
    try:
        return uvloop.run(
            serve(
                options.state_dir,
                options.socket,
                options.engine,
                options.balancer,
                options.group,
                options.metrics_addr or "",
                devices=devices,
            )
        )
    except KeyboardInterrupt:
        return 0
    except OSError:
        logger.exception("daemon exiting after a fatal error")
        return 1


if __name__ == "__main__":
    sys.exit(main())
