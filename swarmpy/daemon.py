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
from swarmpy.adapters.balancer_fallback import FirstThatWorks, Successor
from swarmpy.adapters.clock import SystemClock, SystemEntropy
from swarmpy.adapters.disk import FileDisk
from swarmpy.adapters.dns import Keeper, NameServers
from swarmpy.adapters.docker import DockerEngine
from swarmpy.adapters.driver import NetworkDriver
from swarmpy.adapters.gc_tuning import Heap
from swarmpy.adapters.ipvs import IpvsBalancer, sweep
from swarmpy.adapters.linux import descriptors, priority
from swarmpy.adapters.linux.interfaces import address_towards, has_address, interfaces
from swarmpy.adapters.linux.ipsec import KernelCipher
from swarmpy.adapters.linux.netns import ends_with_us
from swarmpy.adapters.linux.path_probes import KernelTrials
from swarmpy.adapters.linux.sandboxes import MountWatch
from swarmpy.adapters.linux.sockets import ProcSockets
from swarmpy.adapters.linux.systemd import Readiness
from swarmpy.adapters.linux.task_mounts import Accept, TmpfsMounts
from swarmpy.adapters.nftables import NftBalancer, NftGuard, NftMesh
from swarmpy.adapters.overlay import KernelOverlay
from swarmpy.adapters.prober import UdpProber
from swarmpy.adapters.raft.log import RaftLog
from swarmpy.adapters.wire import TlsWire
from swarmpy.adapters.wire.bootstrap import bootstrap_call, fetch_bundle
from swarmpy.adapters.wire.listener import bind
from swarmpy.api.server import ApiServer, engine_path
from swarmpy.cli.parser.argparse_errors import Parser
from swarmpy.node import record
from swarmpy.node.dependencies import Interface
from swarmpy.node.node import Node
from swarmpy.pki.authorization import Revoked
from swarmpy.pki.encryption import KEY_FILE, DataKeys, Sealing
from swarmpy.pki.identity import Identity
from swarmpy.ports import Balancer, Body, FabricPorts, Log, Machine, Member, Wire

logger = logging.getLogger("swarmpy")

STATE_DIR = "/var/lib/swarmpy"
SOCKET = "/run/swarmpy/swarmpy.sock"
ENGINE = "unix:///var/run/docker.sock"
READY_SECONDS = 20.0
"""The longest that the Engine's start at boot waits for this node to serve its network driver."""
NICENESS = -10
"""Containers may want all processors of the machine for hours: a manager that waits behind them for a second
is taken for dead, and meanwhile an agent's balancers send requests to tasks that are gone."""
BALANCERS: dict[str, Callable[[], Balancer]] = {
    "auto": lambda: FirstThatWorks(Successor(NftBalancer(), sweep), IpvsBalancer()),
    "nftables": lambda: Successor(NftBalancer(), sweep),
    "ipvs": IpvsBalancer,
}


class RealTools:
    """node.toolbox.Toolbox over the real world."""

    def __init__(
        self, state_dir: Path, engine_url: str, balancer: str = "auto", task_api: Accept | None = None
    ) -> None:
        self._state_dir, self._engine_url = state_dir, engine_url
        self._task_api: Accept = task_api or (lambda _access: asyncio.Protocol())
        self.clock = SystemClock()
        self.entropy = SystemEntropy()
        self.disk = FileDisk(state_dir)
        # The log's own handles, each with its thread: nobody else's files delay a commit, a snapshot does
        # not, and nobody else's writing closes the journal that is being appended to.
        self._log_disks = (FileDisk(state_dir), FileDisk(state_dir))
        self.engine = DockerEngine(engine_url)
        self.sockets = ProcSockets()
        overlay = KernelOverlay()
        self.fabric = FabricPorts(
            overlay=overlay,
            sandboxes=MountWatch(),
            balancer=BALANCERS[balancer](),
            mesh=NftMesh(overlay.namespace, engine_started=lambda: self.engine.calls.has_answered),
            guard=NftGuard(),
            cipher=KernelCipher(),
            names=NameServers(
                keeper=Keeper(
                    str(state_dir / dns_standby.SOCKET), __version__, dns_standby.spawner(state_dir)
                )
            ),
            driver=NetworkDriver(),
            prober=UdpProber(),
            trials=KernelTrials(),
        )

    def mounts(self, node_id: str) -> TmpfsMounts:
        """On a tmpfs under /run."""
        return TmpfsMounts(node_id, self._task_api, engine_path(self._engine_url))

    def interfaces(self) -> Sequence[Interface]:
        """By netlink."""
        return [Interface(name, address) for name, address in interfaces()]

    def has_address(self, address: str) -> bool:
        """By trying."""
        return has_address(address)

    def address_towards(self, host: str) -> str:
        """By the kernel's routes."""
        return address_towards(host)

    def room(self) -> int:
        """As `df` tells it."""
        return shutil.disk_usage(self._state_dir).free

    async def try_listening(self, listen: str) -> None:
        """With the sockets that the wire would have."""
        for one in await bind(listen):
            one.close()

    def wire(self, identity: Identity, revoked: Revoked) -> Wire:
        """Mutual TLS."""
        return TlsWire(identity, self.clock, revoked)

    def log(
        self,
        seat: str,
        address: str,
        wire: Wire,
        machine: Machine,
        sealer: Sealing,
        *,
        bootstrap: bool,
        begins: Callable[[], None],
    ) -> Log:
        """The Raft log under `raft/`."""
        journal, bulk = self._log_disks
        return RaftLog(
            seat,
            address,
            journal,
            wire,
            self.clock,
            self.entropy,
            machine,
            sealer,
            bootstrap_members=(Member(seat, address),) if bootstrap else None,
            bulk=bulk,
            begins=begins,
        )

    def sealer(self, *, create: bool) -> Sealing:
        """AES-GCM under the node's data key."""
        keys = DataKeys.create(self.disk) if create else DataKeys.load(self.disk)
        return keys.sealer()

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
            (self._state_dir / record.FILE).replace(self._state_dir / record.LEFT)
        for disk in self._log_disks:  # a journal that is still open would keep its room
            disk.close()
        key, left = KEY_FILE.partition("/")[0], record.LEFT
        for entry in sorted(self._state_dir.iterdir(), key=lambda one: (one.name == key, one.name == left)):
            removed(entry)


def removed(path: Path) -> bool:
    """Remove it and all that is in it. A folder where a disk is mounted is emptied and stays: False then."""
    if path.is_symlink() or not path.is_dir():
        path.unlink()
        return True
    if [one for one in path.iterdir() if not removed(one)]:
        return False
    try:
        path.rmdir()
    except OSError as error:
        if error.errno != errno.EBUSY:
            raise
        return False
    return True


def unheard(loop: asyncio.AbstractEventLoop, context: dict[str, Any]) -> None:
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
    stop, readiness = asyncio.Event(), Readiness()
    loop = asyncio.get_running_loop()
    for number in (signal.SIGTERM, signal.SIGINT):
        loop.add_signal_handler(number, stop.set)
    if ends_with_us():
        logger.warning(
            "the daemon has mounts of its own: the namespaces of its networks end with it, and running "
            "containers lose their networks when it is restarted; take ProtectHome, ProtectKernelModules, "
            "PrivateMounts and the like out of its unit"
        )
    loop.set_exception_handler(unheard)

    def task_api(access: str) -> asyncio.BaseProtocol:
        return api.accept(access)

    tools = RealTools(state_dir, engine_url, balancer, task_api)
    node = Node(tools)
    api = ApiServer(node, engine_url, entropy=tools.entropy, clock=tools.clock, state_dir=state_dir)
    try:
        await api.start(str(socket), group=_group_id(group))
    except OSError as error:
        print(f"swarmpy: cannot serve the API on {socket}: {error}", file=sys.stderr)  # noqa: T201  the log may be elsewhere
        return 1
    logger.info("swarmpy %s, API on %s, Engine at %s", __version__, socket, engine_url)
    heap = Heap()
    heap.begin()
    tidying = asyncio.create_task(heap.watch())
    loop.call_later(READY_SECONDS, readiness.announce)
    await node.start()
    readiness.announce()
    try:
        await stop.wait()
    finally:
        tidying.cancel()
        ends = await asyncio.to_thread(machine_ends)
        logger.info("stopping%s", ": the machine shuts down" if ends else "; containers keep running")
        await api.stop()
        await node.stop(machine=ends)
        await tools.engine.close()
    return 0


def _group_id(name: str) -> int | None:
    """A missing group is no reason not to run: root can still use the API."""
    try:
        return grp.getgrnam(name).gr_gid if name else None
    except KeyError:
        logger.warning("the API socket's group does not exist, so only root can use it: group=%s", name)
        return None


def machine_ends() -> bool:
    """Whether the machine is shutting down: asked of systemd, or of the run level that other inits note."""
    said = _said("systemctl", "is-system-running")
    if said and said != ["offline"]:
        return said == ["stopping"]
    return _said("who", "-r")[1:2] in (["0"], ["6"])


def _said(*command: str) -> list[str]:
    """The words that a short command prints; none where it cannot be asked."""
    with suppress(OSError, subprocess.TimeoutExpired):
        plain = {**os.environ, "LC_ALL": "C"}
        asked = subprocess.run(command, capture_output=True, timeout=1, check=False, text=True, env=plain)
        return asked.stdout.split()
    return []


def parser() -> Parser:
    """Options of `swarmpy daemon`."""
    made = Parser(prog="swarmpy daemon", description="Run the node's daemon in the foreground.")
    made.add_argument("--state-dir", default=STATE_DIR, type=Path, help="where state is kept (%(default)s)")
    made.add_argument("--socket", default=SOCKET, type=Path, help="the API's socket (%(default)s)")
    made.add_argument("--group", default="", help="a group whose members may use the socket, as root may")
    made.add_argument("--engine", default=ENGINE, help="the Docker Engine's address (%(default)s)")
    made.add_argument(
        "--balancer", default="auto", choices=tuple(BALANCERS),
        help="what balances services' connections; auto: nftables, else IPVS (%(default)s)",
    )  # fmt: skip
    made.add_argument(
        "--log-level", default="info", choices=("debug", "info", "warning", "error"), help="(%(default)s)"
    )
    return made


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
    priority.take(NICENESS)
    descriptors.allow_many()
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
