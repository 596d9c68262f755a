"""The composition root: the only file that joins adapters to shells, and the daemon's main.

What belongs here: choosing real adapters, the process's signals and logging. What does not: anything else.
"""

from __future__ import annotations

import asyncio
import errno
import grp
import logging
import os
import shutil
import signal
import subprocess
import sys
from collections.abc import Callable, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Any

import uvloop

from swarmpy import __version__, dns_standby
from swarmpy.adapters.balancer_fallback import FallbackBalancer, MigratingBalancer
from swarmpy.adapters.clock import SystemClock, SystemEntropy
from swarmpy.adapters.disk import FileDisk
from swarmpy.adapters.dns import NetworkDnsServers, StandbySupervisor
from swarmpy.adapters.docker import DockerEngine
from swarmpy.adapters.driver import NetworkDriver
from swarmpy.adapters.gc_tuning import GcTuner
from swarmpy.adapters.ipvs import IpvsBalancer, drain_ipvs
from swarmpy.adapters.linux import descriptors, priority
from swarmpy.adapters.linux.interfaces import has_address, interfaces, source_address_for
from swarmpy.adapters.linux.ipsec import KernelIpsec
from swarmpy.adapters.linux.netns import mounts_are_slave
from swarmpy.adapters.linux.path_probes import KernelPathProber
from swarmpy.adapters.linux.sandboxes import MountWatcher
from swarmpy.adapters.linux.sockets import ProcSockets
from swarmpy.adapters.linux.systemd import ReadinessNotifier
from swarmpy.adapters.linux.task_mounts import ProtocolFactory, TmpfsMounts
from swarmpy.adapters.nftables import NftBalancer, NftFirewall, NftMesh
from swarmpy.adapters.overlay import KernelOverlay
from swarmpy.adapters.prober import UdpProber
from swarmpy.adapters.raft.log import RaftLog
from swarmpy.adapters.wire import TlsTransport
from swarmpy.adapters.wire.bootstrap import bootstrap_call, fetch_bundle
from swarmpy.adapters.wire.listener import bind
from swarmpy.api.server import ApiServer, engine_path
from swarmpy.cli.parser.argparse_errors import DockerStyleParser
from swarmpy.node import record
from swarmpy.node.dependencies import Interface
from swarmpy.node.node import Node
from swarmpy.pki.authorization import RevocationList
from swarmpy.pki.encryption import KEY_FILE, DataKeys, Encryptor
from swarmpy.pki.identity import IdentityHolder
from swarmpy.ports import Balancer, Body, NetworkPorts, RaftMember, ReplicatedLog, RpcTransport, StateMachine

logger = logging.getLogger("swarmpy")

STATE_DIR = "/var/lib/swarmpy"
SOCKET = "/run/swarmpy/swarmpy.sock"
ENGINE = "unix:///var/run/docker.sock"
READY_TIMEOUT = 20.0
"""The longest that the Engine's start at boot waits for this node to serve its network driver."""
NICENESS = -10
"""Containers may want all processors of the machine for hours: a manager that waits behind them for a second
is taken for dead, and meanwhile an agent's balancers send requests to tasks that are gone."""
BALANCERS: dict[str, Callable[[], Balancer]] = {
    "auto": lambda: FallbackBalancer(MigratingBalancer(NftBalancer(), drain_ipvs), IpvsBalancer()),
    "nftables": lambda: MigratingBalancer(NftBalancer(), drain_ipvs),
    "ipvs": IpvsBalancer,
}


class SystemDependencies:
    """node.toolbox.Toolbox over the real world."""

    def __init__(
        self,
        state_dir: Path,
        engine_url: str,
        balancer: str = "auto",
        task_api: ProtocolFactory | None = None,
    ) -> None:
        self._state_dir, self._engine_url = state_dir, engine_url
        self._task_api: ProtocolFactory = task_api or (lambda _access: asyncio.Protocol())
        self.clock = SystemClock()
        self.entropy = SystemEntropy()
        self.disk = FileDisk(state_dir)
        # The log's own handles, each with its thread: nobody else's files delay a commit, a snapshot does
        # not, and nobody else's writing closes the journal that is being appended to.
        self._log_disks = (FileDisk(state_dir), FileDisk(state_dir))
        self.engine = DockerEngine(engine_url)
        self.sockets = ProcSockets()
        overlay = KernelOverlay()
        self.network = NetworkPorts(
            overlay=overlay,
            sandboxes=MountWatcher(),
            balancer=BALANCERS[balancer](),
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

    def make_mounts(self, node_id: str) -> TmpfsMounts:
        """On a tmpfs under /run."""
        return TmpfsMounts(node_id, self._task_api, engine_path(self._engine_url))

    def interfaces(self) -> Sequence[Interface]:
        """By netlink."""
        return [Interface(name, address) for name, address in interfaces()]

    def has_address(self, address: str) -> bool:
        """By trying."""
        return has_address(address)

    def source_address_for(self, host: str) -> str:
        """By the kernel's routes."""
        return source_address_for(host)

    def free_disk_bytes(self) -> int:
        """As `df` tells it."""
        return shutil.disk_usage(self._state_dir).free

    async def check_listen(self, listen: str) -> None:
        """With the sockets that the wire would have."""
        for item in await bind(listen):
            item.close()

    def make_transport(self, identity: IdentityHolder, revoked: RevocationList) -> RpcTransport:
        """Mutual TLS."""
        return TlsTransport(identity, self.clock, revoked)

    def make_log(
        self,
        seat: str,
        address: str,
        transport: RpcTransport,
        machine: StateMachine,
        encryptor: Encryptor,
        *,
        bootstrap: bool,
        on_empty_log: Callable[[], None],
    ) -> ReplicatedLog:
        """The Raft log under `raft/`."""
        journal, bulk = self._log_disks
        return RaftLog(
            seat,
            address,
            journal,
            transport,
            self.clock,
            self.entropy,
            machine,
            encryptor,
            bootstrap_members=(RaftMember(seat, address),) if bootstrap else None,
            snapshot_disk=bulk,
            on_empty_disk=on_empty_log,
        )

    def make_encryptor(self, *, create: bool) -> Encryptor:
        """AES-GCM under the node's data key."""
        keys = DataKeys.create(self.disk) if create else DataKeys.load(self.disk)
        return keys.encryptor()

    async def fetch_bundle(self, address: str, token: str) -> bytes:
        """The CA bundle pinned by the token."""
        return await fetch_bundle(address, token)

    async def bootstrap_call(self, address: str, bundle: bytes, method: str, body: Body) -> Body:
        """A call without a certificate."""
        return await bootstrap_call(address, bundle, method, body)

    def wipe(self) -> None:
        """Forget everything below the state directory, but keep the directory. The membership goes first: who
        is cut off in the middle has left. The key goes last: it shows the next cluster that more was left."""
        with suppress(FileNotFoundError):
            (self._state_dir / record.FILE).replace(self._state_dir / record.LEFT_FILE)
        for disk in self._log_disks:  # a journal that is still open would keep its room
            disk.close()
        key_dir, left_file = KEY_FILE.partition("/")[0], record.LEFT_FILE
        for entry in sorted(
            self._state_dir.iterdir(), key=lambda item: (item.name == key_dir, item.name == left_file)
        ):
            remove_tree(entry)


def remove_tree(path: Path) -> bool:
    """Remove it and all that is in it. A folder where a disk is mounted is emptied and stays: False then."""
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
    """What went wrong where nobody waits for it. That a connection broke in the middle of its handshake or of
    its end is none of it: uvloop adds a traceback, and whoever uses the connection hears of it anyway."""
    error = context.get("exception")
    if isinstance(error, ConnectionError) or "SSL protocol" in str(context.get("message")):
        logger.info("a connection broke: %s", error or context.get("message"))
    else:
        loop.default_exception_handler(context)


async def serve(
    state_dir: Path, socket: Path, engine_url: str, balancer: str = "auto", group: str = ""
) -> int:
    """Run the daemon until SIGTERM or SIGINT. Returns the exit code."""
    stop, readiness = asyncio.Event(), ReadinessNotifier()
    loop = asyncio.get_running_loop()
    for signum in (signal.SIGTERM, signal.SIGINT):
        loop.add_signal_handler(signum, stop.set)
    if mounts_are_slave():
        logger.warning(
            "the daemon has mounts of its own: the namespaces of its networks end with it, and running "
            "containers lose their networks when it is restarted; take ProtectHome, ProtectKernelModules, "
            "PrivateMounts and the like out of its unit"
        )
    loop.set_exception_handler(handle_loop_exception)

    def task_api(access: str) -> asyncio.BaseProtocol:
        return api.accept(access)

    deps = SystemDependencies(state_dir, engine_url, balancer, task_api)
    node = Node(deps)
    api = ApiServer(node, engine_url, entropy=deps.entropy, clock=deps.clock, state_dir=state_dir)
    try:
        await api.start(str(socket), group=_group_id(group))
    except OSError as error:
        print(f"swarmpy: cannot serve the API on {socket}: {error}", file=sys.stderr)  # noqa: T201  the log may be elsewhere
        return 1
    logger.info("swarmpy %s, API on %s, Engine at %s", __version__, socket, engine_url)
    heap = GcTuner()
    heap.install()
    gc_task = asyncio.create_task(heap.run())
    loop.call_later(READY_TIMEOUT, readiness.notify_ready)
    await node.start()
    readiness.notify_ready()
    try:
        await stop.wait()
    finally:
        gc_task.cancel()
        host_shutdown = await asyncio.to_thread(is_host_shutting_down)
        logger.info(
            "stopping%s", ": the machine shuts down" if host_shutdown else "; containers keep running"
        )
        await api.stop()
        await node.stop(machine=host_shutdown)
        await deps.engine.close()
    return 0


def _group_id(name: str) -> int | None:
    """A missing group is no reason not to run: root can still use the API."""
    try:
        return grp.getgrnam(name).gr_gid if name else None
    except KeyError:
        logger.warning("the API socket's group does not exist, so only root can use it: group=%s", name)
        return None


def is_host_shutting_down() -> bool:
    """Whether the machine is shutting down: asked of systemd, or of the run level that other inits note."""
    output = _command_output("systemctl", "is-system-running")
    if output and output != ["offline"]:
        return output == ["stopping"]
    return _command_output("who", "-r")[1:2] in (["0"], ["6"])


def _command_output(*command: str) -> list[str]:
    """The words that a short command prints; none where it cannot be asked."""
    with suppress(OSError, subprocess.TimeoutExpired):
        env = {**os.environ, "LC_ALL": "C"}
        result = subprocess.run(command, capture_output=True, timeout=1, check=False, text=True, env=env)
        return result.stdout.split()
    return []


def parser() -> DockerStyleParser:
    """Options of `swarmpy daemon`."""
    options = DockerStyleParser(prog="swarmpy daemon", description="Run the node's daemon in the foreground.")
    options.add_argument(
        "--state-dir", default=STATE_DIR, type=Path, help="where state is kept (%(default)s)"
    )
    options.add_argument("--socket", default=SOCKET, type=Path, help="the API's socket (%(default)s)")
    options.add_argument("--group", default="", help="a group whose members may use the socket, as root may")
    options.add_argument("--engine", default=ENGINE, help="the Docker Engine's address (%(default)s)")
    options.add_argument(
        "--balancer", default="auto", choices=tuple(BALANCERS),
        help="what balances services' connections; auto: nftables, else IPVS (%(default)s)",
    )  # fmt: skip
    options.add_argument(
        "--log-level", default="info", choices=("debug", "info", "warning", "error"), help="(%(default)s)"
    )
    return options


def main(argv: list[str] | None = None) -> int:
    """`swarmpy daemon`."""
    options = parser().parse_args(argv)
    logging.basicConfig(
        level=options.log_level.upper(),
        format="%(asctime)s %(levelname)s %(name)s: %(message)s",
        stream=sys.stderr,
    )
    logging.getLogger("aiohttp.access").setLevel(logging.WARNING)
    if os.geteuid() != 0:
        logger.error("the daemon must run as root: it drives the Docker Engine and the node's network")
        return 1
    if missing := [call for call in ("memfd_create", "pidfd_open") if not hasattr(os, call)]:
        logger.error(
            "this Python (%s) was built without %s, which the daemon needs (so are conda's): install swarmpy "
            "with the distribution's python3",
            sys.executable,
            " and ".join(missing),
        )
        return 1
    options.state_dir.mkdir(mode=0o700, parents=True, exist_ok=True)
    priority.set_niceness(NICENESS)
    descriptors.raise_nofile_limit()
    try:
        return uvloop.run(
            serve(options.state_dir, options.socket, options.engine, options.balancer, options.group)
        )
    except KeyboardInterrupt:
        return 0
    except OSError:
        logger.exception("the daemon ends")
        return 1


if __name__ == "__main__":
    sys.exit(main())
