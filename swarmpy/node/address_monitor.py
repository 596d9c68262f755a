"""Where a node is: the address on which it listens and that it tells others, and how it notices another one.

What belongs here: which of the machine's addresses counts at the moment. What does not: what users may write
(addresses.py), having the cluster know of it (raft_member.py).
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence
from dataclasses import dataclass

from swarmpy.node import addresses
from swarmpy.node.dependencies import Toolbox
from swarmpy.node.record import Remembered

CHECK = 5.0
"""Seconds between looks whether this machine has its address still."""
PATIENCE = 3
"""So many looks in a row must find it elsewhere: an interface that soon is back was never away."""


@dataclass(frozen=True, slots=True)
class Location:
    """HOST:PORT to listen on, and HOST:PORT that others dial."""

    listen: str
    told: str

    @property
    def host(self) -> str:
        """The address without its port."""
        return _host(self.told)


class Whereabouts:
    """See the file's charter. `others()`: the addresses of the other managers. `here`: where this node was
    when it began anew because it had another address.

    Home is the address with which the node joined. It goes back there as soon as it can: a machine that has a
    second interface would else stay where a cable that was out for a minute had sent it.
    """

    def __init__(
        self,
        tools: Toolbox,
        kept: Remembered,
        others: Callable[[], Sequence[str]],
        here: Location | None = None,
    ) -> None:
        self._tools, self._kept, self._others = tools, kept, others
        self.here = here or self._home
        """What a manager goes by: the others are to know it there."""
        self.here = self.look()

    @property
    def _home(self) -> Location:
        return Location(self._kept.now.listen, self._kept.now.advertise)

    def _has(self, place: Location) -> bool:
        return not self._kept.now.own or self._tools.has_address(place.host)

    @property
    def host(self) -> str:
        """What this node says of its address; "" where others see it best."""
        there = self.look()
        return there.host if self._has(there) else ""

    @property
    def door(self) -> str:
        """HOST:PORT of this node's manager for itself. The address that others dial may be translated by a
        router that sends nothing back, or be gone."""
        host, port = addresses.split(self.here.listen, addresses.PORT)
        loopback = {"0.0.0.0": "127.0.0.1", "::": "::1"}  # noqa: S104  nobody listens here
        return addresses.join(loopback.get(host, host), port)

    def look(self) -> Location:
        """Where this machine is at the moment. One without any address stays where it was."""
        if self._has(self._home):
            return self._home
        # Without others it is where it was known, or would be: on the same network, if there still is one.
        seen = [self._tools.address_towards(_host(at)) for at in self._others() or [self._home.told]]
        found = addresses.moved(self._kept.now.listen, seen)
        return Location(*found) if found else self.here

    async def moved(self) -> Location:
        """Return once this machine has been elsewhere for a while, or is back at home, with where it is."""
        away = 0
        while away < PATIENCE:
            await asyncio.sleep(CHECK)
            there = self.look()
            away = 0 if there == self.here else away + 1
            if away and there == self._home:
                break
        return there


def _host(address: str) -> str:
    return addresses.split(address, addresses.PORT)[0]
