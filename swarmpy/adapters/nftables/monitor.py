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
from swarmpy.adapters.linux.netns import OWN, apart, inside
from swarmpy.adapters.nftables import libnftables
from swarmpy.ports import FabricError

logger = logging.getLogger(__name__)

_JOIN, _ALL_SPACES = 1, 8
_RULES = (7,)
_PLACES = (1, 5, 7, 8, 9, 11, 19, 24, 25, 28)
"""Groups of rtnetlink: links; addresses, routes, rules and settings of both IP versions; numbers."""
_NEW_NUMBER, _LOST_NUMBER, _GET_NUMBER = 88, 89, 90
_BY_NUMBER, _BY_HANDLE = 1, 3
_NONE = -1
_HEAD = 64
"""Bytes that are read of each message: what changed does not matter, but for a number that is lost."""
_LOOPBACK_INDEX = 1
_MOST = 4096
_SHORT = (errno.EMFILE, errno.ENFILE, errno.ENOMEM, errno.ENOBUFS)
"""What is short may be there again later."""


class Since(NamedTuple):
    """A moment in a namespace: `place` tells it from a later one at the same path, `numbers` are its own.
    `heard`: how much was told of it by then; `missed`: how often there was no room for what was told."""

    path: str
    place: tuple[int, int]
    numbers: tuple[int, ...]
    heard: int
    missed: int


class News:
    """See the file's charter. Any thread may ask."""

    def __init__(self) -> None:
        self._turn = threading.Lock()
        self._heard = Counter[int]()
        self._missed = 0
        self._ears: tuple[socket.socket, ...] | None = None

    def since(self, path: str) -> Since | None:
        """This moment in the namespace; None where nothing is told of it."""
        with self._turn:
            if self._ears is None:
                self._ears = _ears()
            if not self._ears:
                return None
        try:
            place, numbers = _known_as(path)
        except (OSError, FabricError):
            return None
        with self._turn:
            heard, missed = self._listened(numbers)
            return Since(path, place, numbers, heard, missed) if self._ears else None

    def quiet(self, since: Since) -> bool:
        """Whether surely nothing has changed there since then."""
        with self._turn:
            if self._listened(since.numbers) != (since.heard, since.missed):
                return False
        try:
            return _place(os.stat(since.path)) == since.place
        except OSError:
            return False

    def close(self) -> None:
        """Hear nothing any more: nothing is quiet then."""
        with self._turn:
            self._forget(())

    def _forget(self, ears: tuple[socket.socket, ...] | None) -> None:
        for ear in self._ears or ():
            ear.close()
        self._ears = ears
        self._missed += 1

    def _listened(self, numbers: tuple[int, ...]) -> tuple[int, int]:
        try:
            for ear in self._ears or ():
                told, whole = _told(ear)
                self._heard.update(told)
                self._missed += not whole
        except OSError as error:
            logger.warning("what the kernel tells of changes cannot be read, so all is looked at: %s", error)
            self._forget(None)  # the next who asks tries new ones
        return sum(self._heard[one] for one in numbers), self._missed


class Kept:
    """What was found at places, for as long as nothing changes there: it need not be looked at again."""

    def __init__(self) -> None:
        self._news = shared()
        self._kept: dict[str, tuple[tuple[Since | None, ...], str]] = {}

    def now(self, *paths: str) -> tuple[Since | None, ...]:
        """To be taken before these namespaces are looked at."""
        return tuple(map(self._news.since, paths))

    def keep(self, key: str, since: tuple[Since | None, ...], found: str) -> None:
        """This was found there; "" for nothing that could be told again."""
        if len(self._kept) >= _MOST:
            self._kept.clear()  # of namespaces that ended, mostly
        self._kept[key] = since, found

    def recall(self, key: str) -> str:
        """What is still there, "" where that has to be looked at."""
        since, found = self._kept.get(key, ((), ""))
        if found and all(one is not None and self._news.quiet(one) for one in since):
            return found
        self._kept.pop(key, None)
        return ""


@cache
def shared() -> News:
    """The one of this process."""
    made = News()
    atexit.register(made.close)
    return made


def _place(found: os.stat_result) -> tuple[int, int]:
    return found.st_dev, found.st_ino


def _told(ear: socket.socket) -> tuple[list[int], bool]:
    """Numbers of the namespaces that something was told of, and whether that was all. Raises OSError."""
    numbers: list[int] = []
    whole = True
    while True:
        try:
            head, about, _, _ = ear.recvmsg(_HEAD, 64)
        except BlockingIOError:
            return numbers, whole
        except OSError as error:
            if error.errno != errno.ENOBUFS:
                raise
            whole = False  # there was no room for some: what follows can be read
        else:
            event, _, _, body = next(netlink.iter_messages(head))
            if event in (_NEW_NUMBER, _LOST_NUMBER):
                numbers.append(_number_in(body[4:]))  # it is another namespace's from now on
            else:
                numbers.append(next((struct.unpack("=i", value)[0] for level, kind, value in about
                                     if (level, kind) == (SOL_NETLINK, _ALL_SPACES)), _NONE))  # fmt: skip


def _known_as(path: str) -> tuple[tuple[int, int], tuple[int, ...]]:
    """The namespace's place, and the numbers under which it is told of: that which it has in our own, or now
    gets there. Of our own the kernel speaks without a number, or by one that others gave it. Raises OSError,
    FabricError."""
    handle = os.open(path, os.O_RDONLY | os.O_CLOEXEC)
    try:
        place = _place(os.fstat(handle))
        named = bytes(4) + netlink.u32(_BY_HANDLE, handle)
        own = place == _place(os.stat(OWN))
        number = inside(OWN, _number, named, not own)
    finally:
        os.close(handle)
    if own:
        return place, (_NONE, number) if number != _NONE else (_NONE,)
    if number == _NONE:
        raise FabricError(f"the kernel gives no number to {path}")
    return place, (number,)


def _number(named: bytes, make: bool) -> int:
    with Netlink(netlink.ROUTE) as kernel:
        number = _number_in((kernel.get(_GET_NUMBER, named) or b"")[4:])
        if number != _NONE or not make:
            return number
        any_number = attribute(_BY_NUMBER, struct.pack("=i", _NONE))
        kernel.execute([Message(_NEW_NUMBER, 0, named + any_number)], "a number", ignore=(errno.EEXIST,))
        return _number_in((kernel.get(_GET_NUMBER, named) or b"")[4:])


def _number_in(data: bytes) -> int:
    return int(struct.unpack("=i", netlink.attributes(data).get(_BY_NUMBER, b"\xff" * 4))[0])


def _ears() -> tuple[socket.socket, ...] | None:
    """Sockets that hear of changes in all namespaces; () where nothing is told, None where it may yet."""
    made: list[socket.socket] = []
    passing = False
    try:
        for family, groups in ((netlink.NETFILTER, _RULES), (netlink.ROUTE, _PLACES)):
            made.append(inside(OWN, _ear, family, groups))
        number = apart(_stir)
        if all(number in _told(ear)[0] for ear in made):
            return tuple(made)
        why = "changes in other namespaces are not told"
    except (OSError, FabricError) as error:
        why = str(error)
        passing = isinstance(error, OSError) and error.errno in _SHORT
    for ear in made:
        ear.close()
    if passing:
        return None
    logger.info("the kernel does not tell of changes, so they are looked for all the time: %s", why)
    return ()


def _ear(family: int, groups: tuple[int, ...]) -> socket.socket:
    made = netlink.open_socket(family, socket.SOCK_NONBLOCK)
    try:
        made.setsockopt(SOL_NETLINK, _ALL_SPACES, 1)
        made.bind((0, 0))
        for group in groups:
            made.setsockopt(SOL_NETLINK, _JOIN, group)
    except OSError:
        made.close()
        raise
    return made


def _stir() -> int:
    """Change something of each kind in the thread's namespace; its number."""
    _, [number] = _known_as("/proc/thread-self/ns/net")
    libnftables.run("add table inet swarmpy_news\n")
    with iproute("a link's state") as ip:
        ip.link("set", index=_LOOPBACK_INDEX, state="up")
    return number
