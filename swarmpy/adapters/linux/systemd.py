"""The readiness notification of a systemd service with Type=notify (sd_notify)."""

import logging
import os
import socket

logger = logging.getLogger(__name__)


class ReadinessNotifier:
    """Takes NOTIFY_SOCKET out of the environment, so that child processes do not inherit it."""

    def __init__(self) -> None:
        self._address = os.environ.pop("NOTIFY_SOCKET", "")

    def notify_ready(self) -> None:
        """Let the units that wait for this one start. Does nothing the second time, or without systemd."""
        address = self._address
        self._address = ""
        if not address:
            return
        try:
            with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as sender:
                sender.sendto(b"READY=1", "\0" + address[1:] if address.startswith("@") else address)
        except OSError as error:
            logger.warning("cannot notify systemd: socket=%s error=%s", address, error)
