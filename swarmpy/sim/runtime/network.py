"""The simulated network between machines: who can reach whom, how late, how badly.

What belongs here: hosts, link conditions, walls (partitions) and the flight of packets. What does not: calls
and channels (sim/fakes/transport.py), deciding when the network misbehaves (sim/faults/base.py).

Links carry TCP: a lost packet is a late one (it is sent again), a blocked link holds what was sent until it
heals or the connection is given up.
"""

from __future__ import annotations

import random
from collections.abc import Callable, Iterable
from dataclasses import dataclass
from itertools import product
from typing import Any, Protocol

from swarmpy.ports import Peer
from swarmpy.sim.runtime.loop import SIMULATOR_CONTEXT, Process, SimLoop
from swarmpy.sim.runtime.trace import Trace

RETRANSMIT_TIMEOUT = 0.2
"""Seconds after which TCP first sends a lost packet again."""


@dataclass(slots=True)
class LinkConditions:
    """Of one direction of a link. Seconds and probabilities per message."""

    latency: tuple[float, float] = (0.0005, 0.003)
    loss: float = 0.0
    duplicate: float = 0.0
    """A call whose answer is late is sent again, as an impatient client library would."""
    reset: float = 0.0
    """The connection breaks under the message, which may or may not have arrived."""


class Endpoint(Protocol):
    """A process's RPC transport, as the network sees it."""

    host: str
    process: Process


class ChannelEnd(Protocol):
    """One end of an open channel, as the network sees it."""

    transport: Endpoint
    peer: Peer

    def connects(self, one: str, other: str) -> bool:
        """Whether the channel connects these two hosts."""

    def deliver_stalled(self) -> None:
        """Deliver the frames that a partition delayed, if it has healed."""

    def abort(self, reason: str) -> None:
        """Abort the connection."""


class SimNet:
    """All hosts and the links between them. A host is an IP address."""

    def __init__(self, loop: SimLoop, seed: str, trace: Trace) -> None:
        self.loop = loop
        self.rng = random.Random(seed)  # noqa: S311  a simulation must be repeatable
        self.trace = trace
        self.default_conditions = LinkConditions()
        self.links: dict[tuple[str, str], LinkConditions] = {}
        self.listeners: dict[str, Endpoint] = {}
        self.channels: dict[int, ChannelEnd] = {}
        """Every end of every channel that has not ended, by number."""
        self.powered_off: set[str] = set()
        """Hosts without power: they answer nothing, not even with a reset."""
        self.last_error: BaseException | None = None
        self.handler_errors: list[str] = []
        """Handlers that failed in a way that they should not."""
        self.delivered = 0
        self.on_message: Callable[[str, str, Any], None] | None = None
        """Sees every body as it is sent on a channel: (from host, to host, body)."""
        self.on_request: Callable[[Endpoint, Peer, str], Callable[[], None]] | None = None
        """Told of every request and every message of a served channel; what it returns is called when it was
        served: (the server's wire, who asks, method)."""
        self._blocked_pairs: dict[tuple[str, str], int] = {}
        self._last_id = 0
        self._last_port = 40_000

    # ------------------------------------------------------------ what the network does

    def next_id(self) -> int:
        """A fresh number for a call or an end of a channel."""
        self._last_id += 1
        return self._last_id

    def ephemeral_address(self, host: str) -> str:
        """An ephemeral address of a host."""
        self._last_port = self._last_port + 1 if self._last_port < 60_000 else 40_000
        return f"{host}:{self._last_port}"

    def is_blocked(self, source: str, target: str) -> bool:
        """Whether packets from one host to the other vanish."""
        return (
            (source, target) in self._blocked_pairs
            or target in self.powered_off
            or source in self.powered_off
        )

    def link(self, source: str, target: str) -> LinkConditions:
        """The conditions of that direction."""
        return self.links.get((source, target), self.default_conditions)

    def delay(self, source: str, target: str) -> float:
        """How long the next message takes, resends included."""
        link = self.link(source, target)
        rng = self.rng
        low, high = link.latency
        delay = low + (high - low) * rng.random()
        if link.loss:
            resend = RETRANSMIT_TIMEOUT
            while rng.random() < link.loss and resend < 4:
                delay += resend
                resend *= 2
        return delay

    def schedule(self, delay: float, action: Callable[..., None], *args: Any) -> None:
        """Do something in the network, outside every process."""
        self.loop.call_at(self.loop.now + delay, action, *args, context=SIMULATOR_CONTEXT)

    # ------------------------------------------------------------ walls

    def partition(
        self, sources: Iterable[str], targets: Iterable[str], *, symmetric: bool = True
    ) -> Callable[[], None]:
        """Block packets from each source to each target (`both`: and back). Returns what takes the wall
        down; walls add up."""
        pairs = [pair for pair in product(sorted(sources), sorted(targets)) if pair[0] != pair[1]]
        if symmetric:
            pairs += [(target, source) for source, target in pairs]
        for pair in pairs:
            self._blocked_pairs[pair] = self._blocked_pairs.get(pair, 0) + 1

        def heal() -> None:
            for pair in pairs:
                remaining = self._blocked_pairs.get(pair, 0) - 1
                if remaining > 0:
                    self._blocked_pairs[pair] = remaining
                else:
                    self._blocked_pairs.pop(pair, None)
            pairs.clear()
            self._deliver_stalled()

        return heal

    def heal_all(self) -> None:
        """Take every wall down and make every link good."""
        self._blocked_pairs.clear()
        self.links.clear()
        self.default_conditions = LinkConditions()
        self._deliver_stalled()

    def _deliver_stalled(self) -> None:
        for number in sorted(self.channels):
            end = self.channels.get(number)
            if end is not None:
                end.deliver_stalled()

    def reset(self, one: str, other: str) -> int:
        """Break every channel between two hosts; how many ends broke."""
        ends = [end for _, end in sorted(self.channels.items()) if end.connects(one, other)]
        for end in ends:
            end.abort("the connection was reset")
        return len(ends)
