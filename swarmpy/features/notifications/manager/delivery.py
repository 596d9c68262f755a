"""One attempt to send a message, with a short substitute for one that the receiver keeps refusing."""

import asyncio
import logging
from contextlib import suppress

from swarmpy.features.notifications.plan import messages
from swarmpy.features.notifications.port import SEND_TIMEOUT, Messenger, NotificationError
from swarmpy.model.objects import Notification, Receiver

logger = logging.getLogger(__name__)

FAILURES_BEFORE_SUBSTITUTE = 2
MIN_SUBSTITUTE_TIME = 2.0
"""Seconds of the attempt that must be left to start a second message."""


async def deliver(messenger: Messenger, receiver: Receiver, message: Notification, failures: int) -> None:
    """Send a message after `failures` failed attempts, within SEND_TIMEOUT. Raises NotificationError.

    The message itself always goes first. A receiver that is down refuses both, and so loses nothing.
    """
    loop = asyncio.get_running_loop()
    deadline = loop.time() + SEND_TIMEOUT
    try:
        await messenger.send(receiver.url, message)
    except NotificationError as error:
        if failures >= FAILURES_BEFORE_SUBSTITUTE and loop.time() + MIN_SUBSTITUTE_TIME < deadline:
            with suppress(NotificationError, TimeoutError):
                async with asyncio.timeout_at(deadline):
                    await messenger.send(receiver.url, messages.substitute(message))
                logger.warning(
                    "notification refused, sent a short one: receiver=%s title=%r error=%r",
                    receiver.name,
                    message.title,
                    str(error),
                )
                return
        raise
    logger.info("notification sent: receiver=%s title=%r", receiver.name, message.title)
