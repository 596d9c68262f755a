"""What the kernel tells of changes, so that nobody has to look for them again and again.

What belongs here: whether anything changed in a network namespace since some moment. What does not: what is
there.

A socket keeps the namespace alive in which it was opened, so none is opened in containers' ones: the kernel
also tells of namespaces that have a number in the listener's own. What was told waits in the sockets until
somebody asks; nobody is woken by it. Where the kernel does not tell (that is tried out), all has to be looked
at.

Told are changes of rules, links, addresses, routes, routing rules, and of a few settings: forwarding
and rp_filter are among them, route_localnet is not.

Notifications and namespace ids use raw netlink: only the head of each notification is read, and an id is
looked up for every container.
"""

from __future__ import annotations

import atexit
import errno
import logging
import os
import socket
import struct
import threading
from collections import Counter
from functools import cache
from typing import NamedTuple

from swarmpy.adapters.linux import netlink
from swarmpy.adapters.linux.iproute import iproute
from swarmpy.adapters.linux.netlink import SOL_NETLINK, Message, Netlink, attribute
from swarmpy.adapters.linux.netns import PROCESS_NETNS, run_in_netns, run_in_new_netns
from swarmpy.adapters.nftables import libnftables
from swarmpy.ports import NetworkError

logger = logging.getLogger(__name__)

_ADD_MEMBERSHIP, _LISTEN_ALL_NSID = 1, 8
_NFTABLES_GROUPS = (7,)
_ROUTE_GROUPS = (1, 5, 7, 8, 9, 11, 19, 24, 25, 28)
"""Groups of rtnetlink: links; addresses, routes, rules and settings of both IP versions; numbers."""
_NEW_NSID, _DEL_NSID, _GET_NSID = 88, 89, 90
_NETNSA_NSID, _NETNSA_FD = 1, 3
_NO_NSID = -1
_READ_SIZE = 64
"""Bytes that are read of each message: what changed does not matter, but for a number that is lost."""
_LOOPBACK_INDEX = 1
_MAX_CACHED = 4096
_TRANSIENT_ERRNOS = (errno.EMFILE, errno.ENFILE, errno.ENOMEM, errno.ENOBUFS)
"""What is short may be there again later."""


class Checkpoint(NamedTuple):
    """A moment in a namespace: `place` tells it from a later one at the same path, `numbers` are its own.
    `heard`: how much was told of it by then; `missed`: how often there was no room for what was told."""

    path: str
    inode: tuple[int, int]
    nsids: tuple[int, ...]
    events: int
    overruns: int


class ChangeMonitor:
    """See the file's charter. Any thread may ask."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._events = Counter[int]()
        self._overruns = 0
        self._sockets: tuple[socket.socket, ...] | None = None

    def checkpoint(self, path: str) -> Checkpoint | None:
        """This moment in the namespace; None where nothing is told of it."""
        with self._lock:
            if self._sockets is None:
                self._sockets = _open_sockets()
            if not self._sockets:
                return None
        try:
            inode, nsids = _identify(path)
        except (OSError, NetworkError):
            return None
        with self._lock:
            events, overruns = self._count_events(nsids)
            return Checkpoint(path, inode, nsids, events, overruns) if self._sockets else None

    def is_unchanged(self, checkpoint: Checkpoint) -> bool:
        """Whether surely nothing has changed there since then."""
        with self._lock:
            if self._count_events(checkpoint.nsids) != (checkpoint.events, checkpoint.overruns):
                return False
        try:
            return _inode(os.stat(checkpoint.path)) == checkpoint.inode
        except OSError:
            return False

    def close(self) -> None:
        """Hear nothing any more: nothing is quiet then."""
        with self._lock:
            self._replace_sockets(())

    def _replace_sockets(self, sockets: tuple[socket.socket, ...] | None) -> None:
        for sock in self._sockets or ():
            sock.close()
        self._sockets = sockets
        self._overruns += 1

    def _count_events(self, nsids: tuple[int, ...]) -> tuple[int, int]:
        try:
            for sock in self._sockets or ():
                changed, complete = _drain(sock)
                self._events.update(changed)
                self._overruns += not complete
        except OSError as error:
            logger.warning("what the kernel tells of changes cannot be read, so all is looked at: %s", error)
            self._replace_sockets(None)  # the next who asks tries new ones
        return sum(self._events[nsid] for nsid in nsids), self._overruns


class ObservationCache:
    """What was found at places, for as long as nothing changes there: it need not be looked at again."""

    def __init__(self) -> None:
        self._monitor = shared_monitor()
        self._entries: dict[str, tuple[tuple[Checkpoint | None, ...], str]] = {}

    def checkpoints(self, *paths: str) -> tuple[Checkpoint | None, ...]:
        """To be taken before these namespaces are looked at."""
        return tuple(map(self._monitor.checkpoint, paths))

    def store(self, key: str, checkpoints: tuple[Checkpoint | None, ...], value: str) -> None:
        """This was found there; "" for nothing that could be told again."""
        if len(self._entries) >= _MAX_CACHED:
            self._entries.clear()  # of namespaces that ended, mostly
        self._entries[key] = checkpoints, value

    def lookup(self, key: str) -> str:
        """What is still there, "" where that has to be looked at."""
        checkpoints, value = self._entries.get(key, ((), ""))
        if value and all(
            checkpoint is not None and self._monitor.is_unchanged(checkpoint) for checkpoint in checkpoints
        ):
            return value
        self._entries.pop(key, None)
        return ""


@cache
def shared_monitor() -> ChangeMonitor:
    """The one of this process."""
    monitor = ChangeMonitor()
    atexit.register(monitor.close)
    return monitor


def _inode(stat: os.stat_result) -> tuple[int, int]:
    return stat.st_dev, stat.st_ino


def _drain(sock: socket.socket) -> tuple[list[int], bool]:
    """Numbers of the namespaces that something was told of, and whether that was all. Raises OSError."""
    nsids: list[int] = []
    complete = True
    while True:
        try:
            head, ancillary, _, _ = sock.recvmsg(_READ_SIZE, 64)
        except BlockingIOError:
            return nsids, complete
        except OSError as error:
            if error.errno != errno.ENOBUFS:
                raise
            complete = False  # there was no room for some: what follows can be read
        else:
            event, _, _, body = next(netlink.iter_messages(head))
            if event in (_NEW_NSID, _DEL_NSID):
                nsids.append(_parse_nsid(body[4:]))  # it is another namespace's from now on
            else:
                nsids.append(next((struct.unpack("=i", value)[0] for level, kind, value in ancillary
                                     if (level, kind) == (SOL_NETLINK, _LISTEN_ALL_NSID)), _NO_NSID))  # fmt: skip


def _identify(path: str) -> tuple[tuple[int, int], tuple[int, ...]]:
    """The namespace's place, and the numbers under which it is told of: that which it has in our own, or now
    gets there. Of our own the kernel speaks without a number, or by one that others gave it. Raises OSError,
    FabricError."""
    fd = os.open(path, os.O_RDONLY | os.O_CLOEXEC)
    try:
        inode = _inode(os.fstat(fd))
        request = bytes(4) + netlink.u32(_NETNSA_FD, fd)
        is_own = inode == _inode(os.stat(PROCESS_NETNS))
        nsid = run_in_netns(PROCESS_NETNS, _get_nsid, request, not is_own)
    finally:
        os.close(fd)
    if is_own:
        return inode, (_NO_NSID, nsid) if nsid != _NO_NSID else (_NO_NSID,)
    if nsid == _NO_NSID:
        raise NetworkError(f"the kernel gives no number to {path}")
    return inode, (nsid,)


def _get_nsid(request: bytes, allocate: bool) -> int:
    with Netlink(netlink.ROUTE) as nl:
        nsid = _parse_nsid((nl.get(_GET_NSID, request) or b"")[4:])
        if nsid != _NO_NSID or not allocate:
            return nsid
        any_nsid = attribute(_NETNSA_NSID, struct.pack("=i", _NO_NSID))
        nl.execute([Message(_NEW_NSID, 0, request + any_nsid)], "a number", ignore=(errno.EEXIST,))
        return _parse_nsid((nl.get(_GET_NSID, request) or b"")[4:])


def _parse_nsid(data: bytes) -> int:
    return int(struct.unpack("=i", netlink.attributes(data).get(_NETNSA_NSID, b"\xff" * 4))[0])


def _open_sockets() -> tuple[socket.socket, ...] | None:
    """Sockets that hear of changes in all namespaces; () where nothing is told, None where it may yet."""
    sockets: list[socket.socket] = []
    transient = False
    try:
        for family, groups in ((netlink.NETFILTER, _NFTABLES_GROUPS), (netlink.ROUTE, _ROUTE_GROUPS)):
            sockets.append(run_in_netns(PROCESS_NETNS, _subscribe, family, groups))
        nsid = run_in_new_netns(_trigger_test_events)
        if all(nsid in _drain(subscription)[0] for subscription in sockets):
            return tuple(sockets)
        reason = "changes in other namespaces are not told"
    except (OSError, NetworkError) as error:
        reason = str(error)
        transient = isinstance(error, OSError) and error.errno in _TRANSIENT_ERRNOS
    for sock in sockets:
        sock.close()
    if transient:
        return None
    logger.info("the kernel does not tell of changes, so they are looked for all the time: %s", reason)
    return ()


def _subscribe(family: int, groups: tuple[int, ...]) -> socket.socket:
    sock = netlink.open_socket(family, socket.SOCK_NONBLOCK)
    try:
        sock.setsockopt(SOL_NETLINK, _LISTEN_ALL_NSID, 1)
        sock.bind((0, 0))
        for group in groups:
            sock.setsockopt(SOL_NETLINK, _ADD_MEMBERSHIP, group)
    except OSError:
        sock.close()
        raise
    return sock


def _trigger_test_events() -> int:
    """Change something of each kind in the thread's namespace; its number."""
    _, [nsid] = _identify("/proc/thread-self/ns/net")
    libnftables.run("add table inet swarmpy_news\n")
    with iproute("a link's state") as ip:
        ip.link("set", index=_LOOPBACK_INDEX, state="up")
    return nsid
