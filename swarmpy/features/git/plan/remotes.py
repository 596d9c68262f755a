"""A repository's address and branches. Each poll starts a process that imports this, so it imports little."""

import re
from typing import NamedTuple

import msgspec

from swarmpy.model.errors import InvalidArgument

_USER = r"(?:(?P<user>\w[\w.+-]*)@)?"
_HOST = r"[A-Za-z0-9][A-Za-z0-9.-]*|\[[0-9A-Fa-f:]+\]"
_PATH = r"[\w./~@%+-]+"
_URL = re.compile(
    rf"(?P<scheme>ssh|https)://{_USER}(?P<host>(?:{_HOST})(?::[0-9]{{1,5}})?)/{_PATH}", re.ASCII
)
_SCP = re.compile(rf"{_USER}(?P<host>{_HOST}):(?!//|-){_PATH}", re.ASCII)


class Listing(msgspec.Struct, frozen=True, kw_only=True):
    """A repository's branches, or why it cannot be read. `host_key` may be known even then."""

    heads: dict[str, str] = {}
    tags: dict[str, str] = {}
    """The tags' commits, if they were asked for."""
    default_branch: str = ""
    host_key: str = ""
    error: str = ""
    denied: bool = False
    """Whether the error is the server's answer, so that a deploy key may be missing."""
    throttled: bool = False
    """Whether the server has asked for fewer requests."""


class Address(NamedTuple):
    """Where a URL leads. `host` includes the port, if the URL has one."""

    scheme: str
    host: str
    user: str


def parse_url(url: str) -> Address:
    """Parse an SSH or HTTPS URL. Raises InvalidArgument, without the URL: it may contain a password."""
    match = _URL.fullmatch(url) or _SCP.fullmatch(url)
    if match is None or len(url) > 1000:
        raise InvalidArgument(
            "invalid repository URL: use git@HOST:PATH, ssh://[USER@]HOST[:PORT]/PATH or "
            "https://[USER@]HOST[:PORT]/PATH, and give a password or token with --token-file"
        )
    return Address(match.groupdict().get("scheme", "ssh"), match["host"].lower(), match["user"] or "")
