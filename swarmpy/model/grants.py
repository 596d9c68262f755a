"""Grants: the exceptions that an admin gives a stack, written `KIND` or `KIND=VALUE`."""

import ipaddress
import posixpath
import re
from collections.abc import Callable
from typing import Any, NamedTuple

lazy from swarmpy.model.labels.routes import ANY_HOST, parse_route

MAX_LENGTH = 300
CHECKOUT = "/checkout"
"""The path at which the commit of every followed stack is loaded. The stack's relative paths therefore expand
to paths below it.
"""
_PORTS = re.compile(r"([0-9]{1,5})(?:-([0-9]{1,5}))?(?:/(tcp|udp|sctp))?")


class Grant(NamedTuple):
    """A grant, or what a setting needs a grant for."""

    kind: str
    value: str = ""

    def __str__(self) -> str:
        """Return the text that `parse` reads."""
        return f"{self.kind}={self.value}" if self.value else self.kind

    def covers(self, needed: Grant) -> bool:
        """Return whether this grant allows `needed`."""
        if needed.kind != self.kind and (self.kind, needed.kind) not in _IMPLIED:
            return False
        return self.value == needed.value or KINDS[self.kind].covers(self.value, needed.value)


def _name(text: str) -> str:
    if not re.fullmatch(r"[A-Za-z0-9_.:/=@-]*\*?", text):
        raise ValueError("a name has letters, digits and _ . : / = @ -, and may end with *")
    return text


def _name_covers(granted: str, needed: str) -> bool:
    return granted.endswith("*") and needed.startswith(granted[:-1])


def _repository(text: str) -> str:
    if "@" in text or ":" in text.rpartition("/")[2]:
        raise ValueError("name a repository, without a tag or digest")
    return re.sub(r"^(?:docker\.io/|library/)+", "", _name(text))


def _capability(text: str) -> str:
    if not re.fullmatch(r"[A-Za-z_]+", text) or not (name := text.upper().removeprefix("CAP_")):
        raise ValueError("name a capability, such as NET_ADMIN")
    return name


def _path(text: str) -> str:
    if not text.startswith("/") or not text.isprintable() or "*" in text:
        raise ValueError("name one absolute path, without wildcards")
    return posixpath.normpath("/" + text.lstrip("/"))


def _port_range(text: str) -> tuple[int, int, str]:
    match = _PORTS.fullmatch(text)
    if match is None or not 0 <= int(match[1]) <= int(match[2] or match[1]) < 2**16:
        raise ValueError("name a port or a range, such as 8080, 9000-9010 or 53/udp")
    return int(match[1]), int(match[2] or match[1]), match[3] or "tcp"


def _ports(text: str) -> str:
    low, high, protocol = _port_range(text)
    ports = f"{low}-{high}" if high > low else str(low)
    return ports if protocol == "tcp" else f"{ports}/{protocol}"


def _ports_cover(granted: str, needed: str) -> bool:
    low, high, protocol = _port_range(granted)
    number, _, wanted = needed.partition("/")
    return number.isdecimal() and low <= int(number) <= high and protocol == (wanted or "tcp")


def _address(text: str) -> str:
    if "," in text or "=" in text or text.partition("/")[0].strip() == ANY_HOST:
        raise ValueError("name one host, such as shop.example.com, example.com/shop or *.example.com")
    return parse_route(text).address


def _address_covers(granted: str, needed: str) -> bool:
    """Return whether a granted HOST[/PATH] includes the needed one.

    As in a route, a wildcard stands for one label, and a path for everything below it.
    """
    (host, _, path), (wanted, _, below) = granted.partition("/"), needed.partition("/")
    same_host = host in (wanted, f"*.{wanted.partition('.')[2]}")
    return same_host and (not path or f"{below}/".startswith(f"{path}/"))


def _subnet(text: str) -> str:
    try:
        return str(ipaddress.ip_network(text))
    except ValueError:
        raise ValueError("name a network, such as 10.20.0.0/16") from None


def _subnet_covers(granted: str, needed: str) -> bool:
    try:
        inner: Any = ipaddress.ip_network(needed, strict=False)
        return bool(inner.subnet_of(ipaddress.ip_network(granted)))
    except ValueError, TypeError:  # malformed, or of the other IP version
        return False


def _count(text: str) -> str:
    if not re.fullmatch(r"[1-9][0-9]{0,8}", text):
        raise ValueError("name a positive number")
    return text


class GrantKind(NamedTuple):
    """How to write and match the grants of one kind. One without `normalize` has no value."""

    placeholder: str = ""
    normalize: Callable[[str], str] | None = None
    covers: Callable[[str, str], bool] = lambda _granted, _needed: False
    risk: str = ""
    """What the stack's deployers may gain beyond the grant's purpose."""


_ROOT = "become root on the nodes"
_NAMED = GrantKind("NAME", _name, _name_covers)
_REPOSITORY = GrantKind("REPOSITORY", _repository, _name_covers)
_PORT = GrantKind("PORT[-PORT][/udp]", _ports, _ports_cover)

KINDS: dict[str, GrantKind] = {
    "host": GrantKind("HOST[/PATH]", _address, _address_covers),
    "port": _PORT,
    "host-port": _PORT,
    "volume": _NAMED,
    "secret": _NAMED,
    "config": _NAMED,
    "network": _NAMED,
    "alias": _NAMED,
    "forward-auth": _NAMED,
    "image": _REPOSITORY,
    "push": _REPOSITORY,
    "subnet": GrantKind("CIDR", _subnet, _subnet_covers),
    "replicas": GrantKind("NUMBER", _count, lambda granted, needed: int(needed) <= int(granted)),
    "managers": GrantKind(),
    "label": _NAMED,
    "sysctl": _NAMED,
    "ulimit": _NAMED,
    "log-driver": _NAMED._replace(risk="make the Engines connect to any address or socket of their nodes"),
    "network-driver": _NAMED._replace(risk="reach the networks of the nodes directly"),
    "docker-socket": GrantKind(risk="list and inspect all stacks"),
    # A granted path does not cover the paths below it. A task could create a symbolic link there that points
    # anywhere, and then bind the link.
    "bind-ro": GrantKind("PATH", _path, risk="read all that is under that path, and use the sockets there"),
    "bind": GrantKind("PATH", _path, risk="write anything under that path as root"),
    "device": _NAMED._replace(risk=f"{_ROOT}, depending on the device"),
    "capability": GrantKind("NAME", _capability, risk=f"{_ROOT}, depending on the capability"),
    "volume-driver": _NAMED._replace(risk=_ROOT),
    "privileged": GrantKind(risk=_ROOT),
}
_PURPOSES = {
    "host": "answer the requests for that address",
    "port": "open that port on every node, to anyone who can reach one",
    "host-port": "open that port on its tasks' nodes, to anyone who can reach them",
    "volume": "read and write that volume, shared with any other stack that names it",
    "secret": "read that secret",
    "config": "read that config",
    "network": "reach every service on that network",
    "alias": "get its neighbours' connections to that name",
    "forward-auth": "send requests to that service, and get the identities of the visitors that it knows",
    "image": "run and read that image",
    "push": "replace that image for all who use its name",
    "subnet": "take those addresses",
    "replicas": "run that many tasks in a service",
    "managers": "choose to run on the managers, which hold all secrets",
    "label": "instruct whatever reads that label, such as another proxy",
    "sysctl": "set that kernel parameter in its containers",
    "ulimit": "raise that limit in its containers",
}
"""What the kinds without a `risk` let a stack do."""
_IMPLIED = frozenset({("bind", "bind-ro"), ("push", "image")})
"""Pairs of a kind and another that it includes."""


def parse(text: str) -> Grant:
    """Parse and normalize a grant. Raises ValueError."""
    name, equals, value = text.partition("=")
    if (kind := KINDS.get(name)) is None:
        hint = ""
        if name == "exec":
            hint = "; exec is given to a user, with 'swarmpy user update --grant-add exec'"
        raise ValueError(f"unknown grant {text[:60]!a}: use one of {', '.join(KINDS)}{hint}")
    try:
        if kind.normalize is None:
            if equals:
                raise ValueError("it takes no value")
            return Grant(name)
        if len(text) > MAX_LENGTH:
            raise ValueError(f"it is longer than {MAX_LENGTH} characters")
        if not value or not (normal := kind.normalize(value)):
            raise ValueError(f"write {name}={kind.placeholder}")
    except ValueError as error:
        raise ValueError(f"invalid grant {text[:60]!a}: {error}") from None
    return Grant(name, normal)


def is_in_checkout(path: str) -> bool:
    """Return whether a path is in CHECKOUT, as the relative paths of a followed stack are once expanded."""
    return f"{path}/".startswith(f"{CHECKOUT}/")


def risk_of(grant: Grant) -> str:
    """Return what a stack's deployers can do with the grant that its name does not say, or ""."""
    if grant.covers(Grant("network", "host")):
        return "reach and listen on every address of the nodes"
    if grant.kind in ("bind", "bind-ro") and is_in_checkout(grant.value):
        return "reach the files of each stack with the same grant; a relative path needs no grant"
    return KINDS[grant.kind].risk


def effect_of(grant: Grant) -> str:
    """Return what the grant lets a stack do, for the admin who is asked to give it."""
    return risk_of(grant) or _PURPOSES[grant.kind]
