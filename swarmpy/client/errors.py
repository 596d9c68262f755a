"""The errors that a client reports, and the rewriting of `docker` command hints in the daemon's.

The API returns Docker's exact messages because clients match on them. The CLI rewrites hints such as `docker
swarm init` to the swarmpy equivalent before printing.
"""

import re
from typing import Literal

START_HINT = "systemctl start swarmpy, or `swarmpy daemon` as root"
_TOP_LEVEL_COMMANDS = "init|join|join-token|leave"
"""Subcommands of `docker swarm` that are top-level commands in swarmpy."""
_COMMAND_GROUPS = "swarm|node|service|network|stack|secret|config|info"
_SWARM_COMMAND_RE = re.compile(rf"\bdocker swarm (?=(?:{_TOP_LEVEL_COMMANDS})\b)")
_COMMAND_GROUP_RE = re.compile(rf"\bdocker (?=(?:{_COMMAND_GROUPS})\b)")


ErrorReason = Literal["unknown-route", "stale-version", "no-leader", "other"]


def error_reason(status: int, text: str) -> ErrorReason:
    """Classify an error reply. Docker's API has no reason codes, so all its clients go by these words."""
    if text == "page not found":
        return "unknown-route"
    if "update out of sequence" in text:
        return "stale-version"
    if status == 503 and "leader" in text:
        return "no-leader"
    return "other"


def without_rpc_prefix(text: str) -> str:
    """Return a daemon's error without the prefix that it has for the sake of Docker's clients."""
    return re.sub(r"rpc error: code = \w+ desc = ", "", text)


def rewrite_docker_commands(text: str) -> str:
    """Replace Swarm commands in `text` with swarmpy's. Engine commands such as `docker run` are kept."""
    return _COMMAND_GROUP_RE.sub("swarmpy ", _SWARM_COMMAND_RE.sub("swarmpy ", text))


class CommandError(Exception):
    """A command failure, with a message for stderr and an exit code."""

    def __init__(self, message: str, code: int = 1) -> None:
        super().__init__(message)
        self.message = message
        self.code = code


class ConnectionLostError(CommandError):
    """The connection to the daemon broke during a request."""


class RequestTimeoutError(CommandError):
    """The daemon did not respond in time. The request may still take effect."""


class DaemonUnreachableError(CommandError):
    """No daemon is listening at the address."""

    def __init__(self, host: str, message: str = "") -> None:
        super().__init__(
            message
            or f"Cannot connect to the swarmpy daemon at {host}. Is it running? Start it with {START_HINT}."
        )
