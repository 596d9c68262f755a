"""Simulated network between machines: reachability, latency, loss and partitions.

Links model TCP. A lost packet is retransmitted and so arrives late. A blocked link holds data until it heals
or the connection times out.
"""

import random
from collections.abc import Callable, Iterable
from dataclasses import dataclass
from itertools import product
from typing import Any, Protocol

from swarmpy.ports import Peer
from swarmpy.sim.runtime.loop import SIMULATOR_CONTEXT, Process, SimLoop
from swarmpy.sim.runtime.trace import Trace

RETRANSMIT_TIMEOUT = 0.2
"""TCP's initial retransmission timeout, in seconds."""


@dataclass(slots=True)
class LinkConditions:
    """Conditions on one direction of a link, in seconds and per-message probabilities."""

    latency: tuple[float, float] = (0.0005, 0.003)
    loss: float = 0.0
    duplicate: float = 0.0
    """Probability that a call is delivered twice, as if the client had retried it."""
    reset: float = 0.0
    """Probability that the connection is reset. The message may or may not have arrived."""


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
    """All hosts and the links between them. Hosts are identified by IP address."""

    def __init__(self, loop: SimLoop, seed: str, trace: Trace) -> None:
        self.loop = loop
        self.rng = random.Random(seed)  # noqa: S311  must be deterministic
        self.trace = trace
        self.default_conditions = LinkConditions()
        self.links: dict[tuple[str, str], LinkConditions] = {}
        self.listeners: dict[str, Endpoint] = {}
        self.channels: dict[int, ChannelEnd] = {}
        """Both ends of all open channels, by ID."""
        self.powered_off: set[str] = set()
        """Hosts without power. They send nothing, not even resets."""
        self.last_error: BaseException | None = None
        self.handler_errors: list[str] = []
        """Unexpected exceptions from RPC handlers."""
        self.delivered = 0
        self.on_message: Callable[[str, str, Any], None] | None = None
        """Called with (source host, target host, body) for each body sent on a channel."""
        self.on_request: Callable[[Endpoint, Peer, str], Callable[[], None]] | None = None
        """Called with (server transport, peer, method) before each request or channel message is served. The
        callback that it returns is called afterwards.
        """
        self._blocked_pairs: dict[tuple[str, str], int] = {}
        self._retransmits_until: dict[tuple[str, str], float] = {}
        self._last_id = 0

    # ------------------------------------------------------------ delivery

    def next_id(self) -> int:
        """Return a new ID for a call or channel end."""
        self._last_id += 1
        return self._last_id

    def is_blocked(self, source: str, target: str) -> bool:
        """Whether packets from `source` to `target` are dropped."""
        return (
            (source, target) in self._blocked_pairs
            or target in self.powered_off
            or source in self.powered_off
        )

    def link(self, source: str, target: str) -> LinkConditions:
        """Return the link conditions from `source` to `target`."""
        return self.links.get((source, target), self.default_conditions)

    def delay(self, source: str, target: str) -> float:
        """Draw the delay of the next message, including retransmissions."""
        link = self.link(source, target)
        rng = self.rng
        low, high = link.latency
        delay = low + (high - low) * rng.random()
        if link.loss:
            resend = RETRANSMIT_TIMEOUT
            while rng.random() < link.loss and resend < 4:
                delay += resend
                resend *= 2
                known = self._retransmits_until.get((source, target), 0.0)
                self._retransmits_until[source, target] = max(known, self.loop.now + delay)
        return delay

    def is_healthy(self, source: str, target: str) -> bool:
        """Whether the link has no fault, and no packet that it lost is still to be retransmitted."""
        is_retransmitting = self.loop.now < self._retransmits_until.get((source, target), 0.0)
        return self.link(source, target) == LinkConditions() and not is_retransmitting

    def schedule(self, delay: float, action: Callable[..., None], *args: Any) -> None:
        """Schedule `action` outside any simulated process."""
        self.loop.call_at(self.loop.now + delay, action, *args, context=SIMULATOR_CONTEXT)

    # ------------------------------------------------------------ partitions

    def partition(
        self, sources: Iterable[str], targets: Iterable[str], *, symmetric: bool = True
    ) -> Callable[[], None]:
        """Block packets from each source to each target, and in reverse if `symmetric`.

        Return a function that heals the partition. Overlapping partitions are reference-counted.
        """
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
        """Heal all partitions and reset all link conditions."""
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
        """Abort all channels between two hosts and return the number of ends aborted."""
        ends = [end for _, end in sorted(self.channels.items()) if end.connects(one, other)]
        for end in ends:
            end.abort("the connection was reset")
        return len(ends)
