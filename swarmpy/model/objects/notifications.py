"""Receivers of notifications, and what is sent to them."""

from typing import Literal

from swarmpy.model.codec import StrictStruct
from swarmpy.model.objects.base import Object

NotificationLevel = Literal["info", "success", "warning", "failure"]


class Notification(StrictStruct, frozen=True, kw_only=True):
    """A message for a receiver, as plain text."""

    title: str
    body: str
    level: NotificationLevel


class Alert(StrictStruct, frozen=True, kw_only=True):
    """A problem that a receiver has been told of, and not yet of its end. `since` is cluster time in ns."""

    key: str
    name: str
    since: int
    critical: bool = False
    cause: str = ""
    """The key of the lost node's alert, if it was reported as part of that."""
    one_off: bool = False


class Receiver(Object, frozen=True, kw_only=True, tag="receiver"):
    """A destination of notifications. Its Apprise `url` is a secret. Times are cluster time in ns."""

    name: str
    url: str
    service: str = ""
    """Apprise's name for the URL's service, such as Slack."""
    alerts: tuple[Alert, ...] = ()
    """Sorted by key."""
    queue: tuple[Notification, ...] = ()
    sent: int = 0
    """The number of messages that it has accepted, which is also the number of the first in the queue."""
    sent_at: int = 0
    dropped: int = 0
    sender: str = ""
    """The ID of the manager that has been sending the first message since `attempt_at`, or ""."""
    attempt_at: int = 0
    failures: int = 0
    """Failed attempts in a row. The last one ended at `attempt_at`, with `error`."""
    error: str = ""
    last_outage: int = 0
    """The `since` of the last loss of quorum that was recorded."""

    def __repr__(self) -> str:
        return f"Receiver(id={self.id!r}, name={self.name!r})"
