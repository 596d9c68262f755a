"""The audit log, and the identity of the caller on whose behalf the current asyncio task works."""

import logging
from collections.abc import Mapping
from contextvars import ContextVar

from swarmpy.model.audit import Caller, format_line
from swarmpy.model.objects import User

logger = logging.getLogger("swarmpy.audit")

current_caller: ContextVar[Caller | None] = ContextVar("current_caller", default=None)
"""Set while an API request that may change something is served. `ControlPlane.submit` passes it on."""

current_user: ContextVar[User | None] = ContextVar("current_user", default=None)
"""Set, with `current_caller`, while a request to the TLS listener is served. None means a local socket."""


def log_audit(phrase: str, fields: Mapping[str, object], level: int = logging.INFO) -> None:
    """Write one line to the audit log. `phrase` and the keys are constants; the values may be any text."""
    if logger.isEnabledFor(level):
        logger.log(level, "%s", format_line(phrase, fields))
