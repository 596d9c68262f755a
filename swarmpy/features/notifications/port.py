"""The port through which managers send notifications."""

from typing import Protocol

from swarmpy.model.objects import Notification

SEND_TIMEOUT = 25.0
"""Seconds after which an attempt to send has ended, one way or the other."""


class NotificationError(Exception):
    """A URL cannot be used, or its receiver did not accept a message. The text has no part of the URL."""


class Messenger(Protocol):
    """Sends messages to the chat services, mail servers and webhooks that URLs describe."""

    async def check(self, url: str) -> str:
        """Return the name of the URL's service without contacting it. Raises NotificationError."""

    async def send(self, url: str, message: Notification) -> None:
        """Send a message, whose title and body are plain text. Raises NotificationError."""
