"""Lab layout: node names, roles, addresses and directories.

The layout is saved by `lab up` and read by all other commands. A lab NAME with subnet number N is stored in
ROOT/NAME. It uses 10.99.N.0/24 and the unique local prefix fd99:0:0:N::/64, with the same host numbers:

    .1 to .49     managers m1..
    .51 to .199   workers w1..
    .200 to .249  public addresses that NAT routers change to
    .250          registry r1
    .251          external client c1
    .252          free for a floating address
    .254          the switch, which is every node's default gateway and has no uplink

A node behind NAT leaves its address .H to its router, and has 192.168.H.2 itself.
"""

import fcntl
import json
import os
import re
import shutil
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from dataclasses import asdict, dataclass, replace
from ipaddress import IPv6Address
from pathlib import Path

from swarmpy.lab.errors import LabError
from swarmpy.model import decoding

DEFAULT_NAME = "lab"
REGISTRY_PORT = 5000
AUTH_REGISTRY_PORT = 5001
AUTH_REGISTRY_USER = "lab"
AUTH_REGISTRY_PASSWORD = "lab-password"  # noqa: S105 - public test credential
BALANCERS = ("auto", "nftables", "ipvs")
"""Valid values for `swarmpy daemon --balancer`."""
UNDERLAYS = ("plain", "wireguard")
NAT_KINDS = ("plain", "random", "1:1")
"""Keeps source ports where it can; picks a random port for each flow; also forwards all inbound traffic."""
SPARE_HOSTS = range(200, 250)
SWITCH = "switch"
REGISTRY = "r1"
CLIENT = "c1"
MAX_MANAGERS = 49
MAX_WORKERS = 149
_NAME = re.compile(r"[a-z0-9]([a-z0-9-]{0,18}[a-z0-9])?")


@dataclass(frozen=True, slots=True)
class Node:
    """A lab node. `role` is manager, worker, registry, client, switch or router."""

    name: str
    role: str
    address: str
    mac: str
    nat: str = ""
    """One of `NAT_KINDS` if the node is behind a router. `address` is then the public address."""

    @property
    def router(self) -> str:
        """The name of the node's NAT router."""
        return f"{self.name}-nat"

    @property
    def local_address(self) -> str:
        """The IPv4 address on the node's own interface."""
        return f"192.168.{self.address.split('.')[3]}.2" if self.nat else self.address

    @property
    def private_gateway(self) -> str:
        """The address of the node's NAT router on its private side."""
        return f"192.168.{self.address.split('.')[3]}.1"

    @property
    def address6(self) -> str:
        """The node's IPv6 address."""
        subnet, host = self.address.split(".")[2:]
        return str(IPv6Address(f"fd99:0:0:{int(subnet):x}::{int(host):x}"))

    @property
    def has_engine(self) -> bool:
        """Whether the node runs a Docker Engine and a swarmpy daemon."""
        return self.role in ("manager", "worker")


@dataclass(frozen=True, slots=True)
class Lab:
    """A lab's layout, fixed for its lifetime."""

    name: str
    folder: Path
    subnet: int
    nodes: tuple[Node, ...]
    cluster: bool
    balancer: str = "auto"
    """The value passed to `swarmpy daemon --balancer`."""
    owner: tuple[int, int] | None = None
    """(PID, start time) of the process that must remove the lab, such as a test run. None for a manual
    lab.
    """
    engine_dir: Path | None = None
    """Where the nodes' Engine is unpacked. None for the host's."""
    underlay: str = "plain"
    """The value passed to `swarmpy init --underlay`."""

    def node(self, name: str) -> Node:
        """Return the node called `name`. Raises LabError."""
        for node in self.nodes:
            if node.name == name:
                return node
        known = ", ".join(node.name for node in self.nodes)
        raise LabError(f"lab {self.name} has no node {name!r}; its nodes are {known}")

    def node_dir(self, node: Node) -> Path:
        """Return the node's directory on the host."""
        return self.folder / node.name

    @property
    def members(self) -> tuple[Node, ...]:
        """Managers and workers, in order."""
        return tuple(node for node in self.nodes if node.has_engine)

    @property
    def registry(self) -> str:
        """HOST:PORT of the unauthenticated registry, as seen from the nodes."""
        return f"{self.node(REGISTRY).address}:{REGISTRY_PORT}"

    @property
    def floating_address(self) -> str:
        """An IPv4 address of the lab's network that no machine has."""
        return f"10.99.{self.subnet}.252"

    @property
    def cgroup(self) -> str:
        """The lab's cgroup, relative to the root of each hierarchy."""
        return f"swarmpy-lab/{self.name}"


def root_dir() -> Path:
    """Return the directory of all labs: $SWARMPY_LAB_DIR or /var/lib/swarmpy-lab."""
    return Path(os.environ.get("SWARMPY_LAB_DIR") or "/var/lib/swarmpy-lab").absolute()


def lab_dir(name: str) -> Path:
    """Return the directory for lab `name`. Raises LabError for an invalid name, such as `..`."""
    if not _NAME.fullmatch(name):
        raise LabError(f"invalid lab name {name!r}: use 1 to 20 lower-case letters, digits and inner dashes")
    return root_dir() / name


def plan(
    name: str, managers: int, workers: int, *, subnet: int, cluster: bool, balancer: str = "auto"
) -> Lab:
    """Compute the layout of a new lab. Raises LabError for an invalid name, size or location."""
    if not _NAME.fullmatch(name):
        raise LabError(f"invalid lab name {name!r}: use 1 to 20 lower-case letters, digits and inner dashes")
    if not 1 <= managers <= MAX_MANAGERS:
        raise LabError(f"a lab must have 1 to {MAX_MANAGERS} managers, not {managers}")
    if not 0 <= workers <= MAX_WORKERS:
        raise LabError(f"a lab must have 0 to {MAX_WORKERS} workers, not {workers}")
    entries = [(SWITCH, "switch", 254), (REGISTRY, "registry", 250), (CLIENT, "client", 251)]
    entries += [(f"m{i}", "manager", i) for i in range(1, managers + 1)]
    entries += [(f"w{i}", "worker", 50 + i) for i in range(1, workers + 1)]
    nodes = tuple(
        # A fixed MAC keeps other nodes' ARP entries valid across a restart.
        Node(label, role, f"10.99.{subnet}.{host}", f"02:99:00:00:{subnet:02x}:{host:02x}")
        for label, role, host in entries
    )
    lab = Lab(name, root_dir() / name, subnet, nodes, cluster, balancer)
    longest = max(len(str(lab.node_dir(node))) for node in nodes) + len("/sockets/swarmpy/swarmpy.sock")
    if longest > 107:  # sizeof(sun_path) - 1
        raise LabError(
            f"the path {lab.folder} is too long for the unix sockets inside it; set SWARMPY_LAB_DIR to "
            "a shorter path"
        )
    if str(lab.folder).startswith(("/run/", "/var/run/", "/proc/", "/sys/")):
        raise LabError(
            f"cannot create a lab in {lab.folder}: nodes mount their own /run, /proc and /sys; set "
            "SWARMPY_LAB_DIR to another directory"
        )
    return lab


def parse_nat(text: str) -> dict[str, str]:
    """Parse NODE[=KIND],... into kinds by node name. A missing kind is "". Raises LabError."""
    kinds: dict[str, str] = {}
    for item in text.split(","):
        name, equals, kind = item.partition("=")
        if not name or name in kinds or (equals and kind not in NAT_KINDS):
            raise LabError(
                f"invalid --nat entry {item!r}: list each node once, as NODE or NODE=KIND, where KIND is one "
                f"of {', '.join(NAT_KINDS)}"
            )
        kinds[name] = kind
    return kinds


def with_nat(lab: Lab, kinds: Mapping[str, str]) -> Lab:
    """Put nodes behind routers: by default 1:1 for managers, and plain for workers. Raises LabError."""
    behind = {}
    for name, kind in kinds.items():
        node = lab.node(name)
        if not node.has_engine:
            raise LabError(
                f"cannot put {name} behind NAT: it is the lab's {node.role}; name managers or workers"
            )
        if node.role == "manager" and kind not in ("", "1:1"):
            raise LabError(
                f"cannot put {name} behind {kind} NAT: a manager must be reachable; use {name}=1:1"
            )
        behind[name] = replace(node, nat=kind or ("1:1" if node.role == "manager" else "plain"))
    routers = [Node(node.router, "router", node.address, node.mac) for node in behind.values()]
    return replace(lab, nodes=(*(behind.get(node.name, node) for node in lab.nodes), *routers))


def create(  # noqa: PLR0913 - a keyword for each flag of `lab up`
    name: str,
    managers: int,
    workers: int,
    *,
    cluster: bool,
    balancer: str = "auto",
    owner: tuple[int, int] | None = None,
    engine_dir: Path | None = None,
    underlay: str = "plain",
    nat: Mapping[str, str] | None = None,
) -> Lab:
    """Reserve the name and a free subnet, and save the layout. Raises LabError if the name is taken."""
    with_nat(plan(name, managers, workers, subnet=0, cluster=cluster), nat or {})
    with _locked_root() as base:
        if (base / name).exists():
            raise LabError(
                f"lab {name} already exists: see `swarmpy lab status --name {name}`, remove it with "
                f"`swarmpy lab down --name {name}`, or choose another --name"
            )
        taken = {lab.subnet for lab in list_labs()}
        free = [number for number in range(256) if number not in taken]
        if not free:
            raise LabError("the limit of 256 labs is reached; remove one first")
        lab = plan(name, managers, workers, subnet=free[0], cluster=cluster, balancer=balancer)
        lab = replace(with_nat(lab, nat or {}), owner=owner, engine_dir=engine_dir, underlay=underlay)
        lab.folder.mkdir(mode=0o700)
        try:
            (lab.folder / "lab.json.new").write_text(json.dumps(asdict(lab), indent=1, default=str))
        except OSError:  # e.g. a full disk
            shutil.rmtree(lab.folder)
            raise
        (lab.folder / "lab.json.new").rename(lab.folder / "lab.json")
    return lab


def load(name: str) -> Lab:
    """Load the lab called `name`. Raises LabError if it is missing, incomplete or damaged."""
    path = lab_dir(name) / "lab.json"
    try:
        return _read(path)
    except FileNotFoundError:
        if path.parent.exists():
            raise LabError(
                f"lab {name} is incomplete; remove it with `swarmpy lab down --name {name}`"
            ) from None
        others = ", ".join(lab.name for lab in list_labs()) or "none"
        raise LabError(
            f"lab {name} not found (existing labs: {others}); create it with `swarmpy lab up --name {name}`"
        ) from None


def list_labs() -> list[Lab]:
    """Return all labs on this host whose layout is readable, sorted by name."""
    labs = []
    for path in sorted(root_dir().glob("*/lab.json")):
        with suppress(FileNotFoundError, LabError):  # removed concurrently, or damaged
            labs.append(_read(path))
    return labs


def _read(path: Path) -> Lab:
    """Read a layout, ignoring fields that another version added. Raises LabError if it is damaged."""
    try:
        return decoding.from_json(path.read_bytes(), Lab, hook=lambda kind, value: kind(value))
    except ValueError as error:
        raise LabError(
            f"cannot read {path}: {error}; remove the lab with `swarmpy lab down --name {path.parent.name}`"
        ) from None


def create_mount_points(points: Sequence[str]) -> None:
    """Create missing mount points on the host and record them for `clean_up_root`."""
    with _locked_root() as base:
        record_file = base / "made"
        created = record_file.read_text().split() if record_file.exists() else []
        for point in points:
            if not Path(point).exists():
                Path(point).mkdir(parents=True, mode=0o711)
                created.append(point)
        record_file.write_text("\n".join(created))


def clean_up_root() -> None:
    """Remove the shared mount points and root directory if no labs remain."""
    with _locked_root() as base:
        if any(base.glob("*/lab.json")):
            return
        record_file = base / "made"
        mount_points = record_file.read_text().split() if record_file.exists() else []
        for point in mount_points:
            try:
                Path(point).rmdir()
            except OSError:
                continue  # now in use by something else
        record_file.unlink(missing_ok=True)
        with suppress(OSError):  # it is a mount point or holds unrelated files
            base.rmdir()


@contextmanager
def _locked_root() -> Iterator[Path]:
    """Create and lock the root directory, excluding concurrent `lab up` commands."""
    base = root_dir()
    while True:
        base.mkdir(mode=0o700, parents=True, exist_ok=True)
        with locked(base):
            if base.exists():  # it may have been removed before the lock was acquired
                yield base
                return


@contextmanager
def locked(path: Path) -> Iterator[None]:
    """Hold a blocking exclusive flock on a file or directory. It is released if the process dies."""
    fd = os.open(path, os.O_RDONLY | os.O_CLOEXEC)
    try:
        fcntl.flock(fd, fcntl.LOCK_EX)
        yield
    finally:
        os.close(fd)
