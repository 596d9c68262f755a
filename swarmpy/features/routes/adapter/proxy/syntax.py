"""Pieces of HAProxy's configuration. Text is never escaped: `word` refuses whatever could need that."""

import hashlib
import re
from collections.abc import Iterable

from swarmpy.features.routes.port.proxy import ProxyError

TLS = "{ so_name -m str https }"
"""The condition that the client's connection has TLS, also after a handover between workers. Each listener
is named for its scheme.
"""
PAGE_PREFIX = "page-"
_WORD = re.compile(r"[A-Za-z0-9._~@:+*/$-]+")
_HAS_LUA = "feature(LUA)"


def word(text: str) -> str:
    """Return `text` if it is a single word to HAProxy. Raises ProxyError."""
    if not _WORD.fullmatch(text):
        raise ProxyError(f"cannot configure the proxy: unexpected characters in {text[:60]!r}")
    return text


def page(status: int, title: str, text: str, *, directive: str = "http-request return") -> str:
    """Return the rule that answers with a page."""
    html = f"<!doctype html><title>{title}</title><h1>{title}</h1><p>{text}</p>"
    return f" {directive} status {status:d} content-type text/html string '{html}'"


def page_file(content: bytes) -> str:
    """Return the name of the file with a route's own page. Its content never enters the configuration."""
    return f"{PAGE_PREFIX}{hashlib.sha256(content).hexdigest()[:32]}.html"


def own_page(status: int, content: bytes, directory: str, *, directive: str = "http-request return") -> str:
    """Return the rule that answers with a route's own page."""
    return f" {directive} status {status:d} content-type text/html file {directory}/{page_file(content)}"


def with_lua(lines: Iterable[str]) -> list[str]:
    """Return lines that an HAProxy without Lua skips. Distributions build it with Lua."""
    return [f".if {_HAS_LUA}", *lines, ".endif"]
