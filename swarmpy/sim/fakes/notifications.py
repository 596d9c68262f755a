"""Simulated receivers of notifications."""

import asyncio
from collections import defaultdict
from collections.abc import Callable

from swarmpy.features.notifications.port import SEND_TIMEOUT, NotificationError
from swarmpy.model.objects import Notification


class SimMessenger:
    """Implements `Messenger` for all nodes. A message arrives halfway through its URL's latency."""

    def __init__(self) -> None:
        self.received: dict[str, list[Notification]] = defaultdict(list)
        self.latency: dict[str, float] = defaultdict(lambda: 1.0)
        self.refusing: set[str] = set()
        self.objects_to: Callable[[Notification], bool] = lambda _message: False
        """Whether all receivers refuse a message."""
        self.attempts: dict[str, int] = defaultdict(int)
        self.on_send: Callable[[str], None] = lambda _step: None
        """Called with started, arrived and answered."""

    async def check(self, url: str) -> str:
        """Accept json:// URLs."""
        if not url.startswith("json://"):
            raise NotificationError("Apprise does not accept this URL")
        return "JSON"

    async def send(self, url: str, message: Notification) -> None:
        """Record the message, unless its receiver refuses it or is too slow."""
        self.attempts[url] += 1
        self.on_send("started")
        if self.latency[url] > SEND_TIMEOUT:
            await asyncio.sleep(SEND_TIMEOUT)
            raise NotificationError(f"no answer within {SEND_TIMEOUT:g} s")
        await asyncio.sleep(self.latency[url] / 2)
        if url in self.refusing or self.objects_to(message):
            raise NotificationError("the receiver answered with HTTP status 500")
        self.received[url].append(message)
        self.on_send("arrived")
        await asyncio.sleep(self.latency[url] / 2)
        self.on_send("answered")
