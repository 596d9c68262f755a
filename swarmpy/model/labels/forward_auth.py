"""The value of the route option `forward-auth`: the URL that decides on requests, and its headers."""

import re
from collections.abc import Iterable
from typing import NamedTuple

MAX_HEADERS = 32
_EXAMPLE = "http://authelia:9091/api/authz/forward-auth Remote-User Remote-Groups"
_URL = re.compile(
    r"(https?)://([A-Za-z0-9][A-Za-z0-9_-]{0,62})(?::([0-9]{1,5}))?(/[A-Za-z0-9._~@:+/?=&%-]{0,500})?"
)
_HEADER = re.compile(r"[A-Za-z0-9][A-Za-z0-9_-]{0,63}")
_PORTS = {"http": 80, "https": 443}
_RESERVED = frozenset(
    {"connection", "content-length", "expect", "host", "te", "transfer-encoding", "upgrade", "x-real-ip"}
    | {"x-forwarded-for", "x-forwarded-host", "x-forwarded-prefix", "x-forwarded-proto"}
)
"""The headers that frame a request, and those that the proxy sets."""
_CREDENTIALS = frozenset({"authorization", "cookie"})


class ForwardAuth(NamedTuple):
    """A parsed `forward-auth` option.

    The headers are part of the same value as the URL. So no setting can keep the URL but drop the headers,
    which would let clients set them.
    """

    scheme: str
    service: str
    """The URL's host, in lower case. `plan.lookup.forward_auth` finds the service that it names."""
    port: int
    target: str
    """The path, with any query."""
    headers: tuple[str, ...] = ()
    """The headers of the service's response that tasks get."""

    @property
    def authority(self) -> str:
        """HOST[:PORT]."""
        return self.service if self.port == _PORTS[self.scheme] else f"{self.service}:{self.port}"

    def __str__(self) -> str:
        """Return the text that `parse` reads."""
        return " ".join((f"{self.scheme}://{self.authority}{self.target}", *self.headers))


def parse(text: str) -> ForwardAuth:
    """Parse `URL [HEADER...]`. Raises ValueError, without the text: a URL may contain a password."""
    url, *headers = text.split() or [""]
    match = _URL.fullmatch(url)
    port = int(match[3] or _PORTS[match[1]]) if match else 0
    if match is None or not 0 < port < 2**16:
        raise ValueError(
            f"write a URL whose host is the name of a service, and then any headers to pass on, as in "
            f"'{_EXAMPLE}'; the URL needs %XX for characters other than letters, digits and . _ ~ @ : + -"
        )
    if len(headers) > MAX_HEADERS:
        raise ValueError(f"there are more than {MAX_HEADERS} headers: name those that the application reads")
    for name in headers:
        if not _HEADER.fullmatch(name):
            raise ValueError(f"{name[:60]!a} is not the name of a header: use one such as Remote-User")
        if spelling(name) in _RESERVED:
            raise ValueError(f"the proxy sets the header {name} itself: leave it out")
    return ForwardAuth(match[1], match[2].lower(), port, match[4] or "/", _unique(headers))


def spelling(header: str) -> str:
    """Return the normal form of a header's name. Names that CGI and WSGI servers treat as the same header
    have the same normal form.
    """
    return header.lower().replace("_", "-")


def identity_headers(options: Iterable[ForwardAuth]) -> frozenset[str]:
    """Return the `spelling` of each header that an application behind these options trusts.

    Authorization and Cookie are left out, because the application verifies those itself, and its other routes
    may need them.
    """
    return frozenset(spelling(name) for auth in options for name in auth.headers) - _CREDENTIALS


def _unique(headers: Iterable[str]) -> tuple[str, ...]:
    return tuple({name.lower(): name for name in headers}.values())
