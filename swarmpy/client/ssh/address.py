"""Parser of `ssh://[USER@]HOST[:PORT][/SOCKET]` addresses.

Every part is checked against a list of allowed characters. Quoting would not be enough: ssh expands the user
and the host into the shell commands of `ProxyCommand` and `Match exec`.
"""

import re
from typing import NamedTuple

from swarmpy.client.errors import CommandError

SCHEME = "ssh://"
_USER = re.compile(r"\w[\w.@+-]*", re.ASCII)
_HOST_AND_PORT = re.compile(
    r"(?:(?P<name>\w[\w.+-]*)|\[(?P<ipv6>[0-9A-Fa-f.]*:[0-9A-Fa-f:.]+(?:%\w[\w.-]*)?)\])(?::(?P<port>.*))?",
    re.ASCII,
)
_PORT = re.compile(r"[0-9]{1,5}")
_PATH = re.compile(r"[\w./@+-]*", re.ASCII)


class SshAddress(NamedTuple):
    """A machine to log in to. An empty `user` or a zero `port` leaves the choice to ssh's configuration, and
    an empty `socket` to swarmpy on that machine.
    """

    host: str
    user: str = ""
    port: int = 0
    socket: str = ""

    def __str__(self) -> str:
        user = f"{self.user}@" if self.user else ""
        host = f"[{self.host}]" if ":" in self.host else self.host
        return f"{SCHEME}{user}{host}{f':{self.port}' if self.port else ''}{self.socket}"


def parse_address(text: str) -> SshAddress:
    """Parse an ssh:// address. Raises CommandError."""
    authority, slash, path = text.removeprefix(SCHEME).partition("/")
    user, at, host_and_port = authority.rpartition("@")
    match = _HOST_AND_PORT.fullmatch(host_and_port)
    if not text.startswith(SCHEME):
        raise _invalid(text, f"it does not begin with {SCHEME}")
    if at and not _USER.fullmatch(user):
        raise _invalid(text, "a user name begins with a letter or digit, followed by those and . _ - + @")
    if not match:
        raise _invalid(text, "the host must be a name, an IPv4 address or an IPv6 address in brackets")
    port = match["port"]
    if port is not None and not (_PORT.fullmatch(port) and 0 < int(port) < 65536):
        raise _invalid(text, "the port must be a number from 1 to 65535")
    if not _PATH.fullmatch(path):
        raise _invalid(text, "the socket's path may hold only letters, digits and / . _ - + @")
    return SshAddress(match["name"] or match["ipv6"], user, int(port or 0), slash + path if path else "")


def _invalid(text: str, reason: str) -> CommandError:
    if ":" in text.removeprefix(SCHEME).rpartition("@")[0]:  # the message must not repeat a password
        return CommandError(
            "invalid ssh address: it cannot hold a password; use a key, or let ssh ask for it"
        )
    return CommandError(f'invalid ssh address "{text}": {reason}; use ssh://[USER@]HOST[:PORT]')
