"""Changes a TXT record through a Lexicon provider, and finds the refusals that the provider does not raise.

Providers variously return False, log the error, swallow it, or never look at the reply. They also do so when
the record is already as wanted, so a doubtful change is settled by listing the records. Other changes are not
read back, because a listing that lags or has only its first page would then stop renewals that work.
"""

import logging
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import partial
from typing import Any

_NEVER_CHECK_REPLIES = frozenset({"gratisdns"})
"""Providers that ignore a refusal in a reply with status 200, so that each of their changes is doubtful."""


class RefusedError(Exception):
    """The record was not changed. The message may hold credentials."""


def describe(error: Exception) -> str:
    """Return an error's text, and the body of its HTTP reply, which is where an API gives its reason."""
    text = str(error) or type(error).__name__
    body = getattr(getattr(error, "response", None), "text", "")
    return f"{text}: {body}" if body else text


class _Observer(logging.Handler):
    """Keeps the outcome of a provider's last request, and any error that it logs after that."""

    def __init__(self) -> None:
        super().__init__(logging.ERROR)
        self.error = ""
        self.reply: object = "without a reason"
        self._thread = threading.get_ident()

    def emit(self, record: logging.LogRecord) -> None:
        if threading.get_ident() == self._thread:
            self.error = self.error or record.getMessage()

    def request(self, send: Callable[..., object], *arguments: Any, **options: Any) -> object:
        self.error = ""
        try:
            self.reply = send(*arguments, **options)
        except Exception as error:
            self.error = describe(error)
            raise
        return self.reply


def silence_lexicon() -> None:
    """Keep Lexicon out of the daemon's log, because providers log requests with their credentials."""
    logger = logging.getLogger("lexicon")
    logger.setLevel(logging.ERROR)
    logger.propagate = False
    if not logger.handlers:
        logger.addHandler(logging.NullHandler())


@contextmanager
def _observed(api: Any) -> Iterator[_Observer]:
    observer = _Observer()
    client = getattr(api, "_hetzner_impl", api)  # Hetzner's provider delegates to one for each of its APIs
    client._request = partial(observer.request, client._request)
    logger = logging.getLogger("lexicon")
    logger.addHandler(observer)
    try:
        yield observer
    finally:
        logger.removeHandler(observer)


def _checked_update(send: Callable[[object], Any], update: object) -> object:
    """Send an RFC 2136 update. Lexicon ignores the response code."""
    reply = send(update)
    if code := reply.rcode():
        raise RefusedError(
            f"the server answered {code.name}: check that it is the zone's primary server, "
            "and that its update policy lets the key change this TXT record"
        )
    return reply


def change_record(api: Any, provider: str, record: str, value: str, *, present: bool) -> None:
    """Create or remove a TXT record. Raises RefusedError, or whatever the provider raises."""
    if provider == "ddns":
        api._run_query = partial(_checked_update, api._run_query)
    with _observed(api) as observer:
        if present:
            result = api.create_record("TXT", record, value)
        else:
            result = api.delete_record(None, "TXT", record, value)
    has_failed = not result or bool(observer.error)
    if not has_failed and provider not in _NEVER_CHECK_REPLIES:
        return
    reason = observer.error or f"its last reply was {observer.reply}"
    try:
        is_done = present == any(
            value in str(item.get("content")) for item in api.list_records("TXT", record)
        )
    except Exception:  # providers raise anything
        is_done = not has_failed
    if not is_done:
        raise RefusedError(f"the change was refused: {reason}")
