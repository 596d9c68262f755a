"""ports.Messenger as a child process for each message.

Apprise takes about 40 MiB and blocks, so it never runs in the daemon. The URL goes to the child on a pipe.
"""

import json
import os

from swarmpy.adapters.python_child import run_module
from swarmpy.features.notifications.port import SEND_TIMEOUT, NotificationError
from swarmpy.model.objects import Notification

CHILD = "swarmpy.features.notifications.adapter.child"


class AppriseMessenger:
    """Implements `Messenger`."""

    def __init__(self, timeout: float = SEND_TIMEOUT) -> None:
        self._timeout = timeout

    async def check(self, url: str) -> str:
        """Return the name of the URL's service."""
        return await self._run({"url": url})

    async def send(self, url: str, message: Notification) -> None:
        """Send a message."""
        await self._run({"url": url, "title": message.title, "body": message.body, "level": message.level})

    async def _run(self, request: dict[str, str]) -> str:
        data = json.dumps({**request, "parent": os.getpid()}).encode()
        try:
            reply = json.loads(await run_module(CHILD, stdin=data, timeout=self._timeout))
        except TimeoutError:
            raise NotificationError(f"no answer within {self._timeout:g} s") from None
        except OSError as error:
            raise NotificationError(f"cannot start Apprise: {error.strerror}") from None
        except ValueError:
            raise NotificationError("Apprise ended without a result: install swarmpy again") from None
        if "error" in reply:
            raise NotificationError(reply["error"])
        return str(reply["service"])
