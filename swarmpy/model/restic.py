"""What swarmpy accepts as a restic repository and a retention policy. The CLI and `doctor` use this too."""

import re
from collections.abc import Mapping
from typing import NamedTuple

REQUIREMENT = "restic 0.12 or later"
BUILT_IN = "built-in"
"""The location of the repository on the cluster's own nodes, whose files are in their `STORE_DIRECTORY`."""
STORE_DIRECTORY = "snapshots"
KEEP_RULES = ("last", "hourly", "daily", "weekly", "monthly", "yearly")
MAX_KEEP = 10_000
DEFAULT_VERIFY_WEEKS, MAX_VERIFY_WEEKS = 12, 256
"""In how many weekly parts the repository is read back. The maximum is restic's."""
MAX_LOCATION_LENGTH = 1024
S3_KEYS = ("AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY")
VARIABLES = (*S3_KEYS, "AWS_SESSION_TOKEN", "AWS_DEFAULT_REGION", "HTTP_PROXY", "HTTPS_PROXY", "NO_PROXY")
"""The environment that restic may be given. Other variables could make it run a program on every node."""

_USER = r"(?:(?P<user>\w[\w.@-]*)@)?"
_HOST = r"\w[\w.-]*"
_SFTP_URL = re.compile(
    rf"sftp://{_USER}(?P<host>{_HOST}|\[[0-9a-fA-F:]+\])(?::(?P<port>[0-9]{{1,5}}))?/.+", re.ASCII
)
_SFTP_SHORT = re.compile(rf"sftp:{_USER}(?P<host>{_HOST}):.+", re.ASCII)
_S3 = re.compile(r"s3:(?:https?://|//)?[\w.:\[\]-]+/[^/]+(?:/.*)?", re.ASCII)


class SftpServer(NamedTuple):
    """The server of an SFTP repository."""

    user: str
    host: str
    port: int


def is_suitable(version_output: str) -> bool:
    """Return whether the output of `restic version` is that of a supported version."""
    found = re.match(r"restic (\d+)\.(\d+)", version_output)
    return found is not None and (int(found[1]), int(found[2])) >= (0, 12)


def sftp_server(location: str) -> SftpServer | None:
    """Return the server of a well-formed SFTP location, or else None."""
    found = _SFTP_URL.fullmatch(location) or _SFTP_SHORT.fullmatch(location)
    if found is None or not 0 < (port := int(found.groupdict().get("port") or 22)) < 1 << 16:
        return None
    return SftpServer(found["user"] or "root", found["host"].strip("[]"), port)


def check_location(location: str) -> None:
    """Validate a repository's location. Raises ValueError, which does not quote it: it may hold a key."""
    if len(location) > MAX_LOCATION_LENGTH or not location.isprintable() or location != location.strip():
        raise ValueError(
            "the repository's location is too long, or has spaces around it or control characters"
        )
    if location.startswith("sftp:"):
        if sftp_server(location) is None or re.match(r"sftp:(//)?[^/@:]*:[^/@]*@", location):
            raise ValueError(
                "invalid SFTP repository: use sftp:USER@HOST:/PATH or sftp://USER@HOST:PORT//PATH, "
                "without a password"
            )
    elif location.startswith("s3:"):
        if not _S3.fullmatch(location):
            raise ValueError(
                "invalid S3 repository: use s3:https://HOST/BUCKET[/PATH], with the keys in --env-file"
            )
    elif location != BUILT_IN and not location.startswith("/"):
        raise ValueError(
            "unsupported repository: use s3:https://HOST/BUCKET, sftp:USER@HOST:/PATH, or an absolute path "
            "that is mounted on every node"
        )


def check_repository(
    location: str, password: str, env: Mapping[str, str], *, ssh_key: str, known_hosts: str
) -> None:
    """Validate a location and the credentials for it. Raises ValueError, which quotes no credential."""
    check_location(location)
    if not password.strip():
        raise ValueError("the repository needs a password: give --password-file, and keep a copy elsewhere")
    if not password.isprintable():
        raise ValueError("the password has several lines or a control character: is it the right file?")
    for name, value in env.items():
        if name not in VARIABLES:
            which = name if re.fullmatch(r"[A-Z]+(_[A-Z0-9]+)+", name) else "a variable"
            raise ValueError(f"{which} in --env-file is not supported: use only {', '.join(VARIABLES)}")
        if not value.isprintable():
            raise ValueError(f"{name} in --env-file contains a control character")
    if location.startswith("s3:") and not all(env.get(name) for name in S3_KEYS):
        raise ValueError(f"an S3 repository needs --env-file with {' and '.join(S3_KEYS)}")
    if server := sftp_server(location):
        if "PRIVATE KEY" not in ssh_key:
            raise ValueError("an SFTP repository needs --ssh-key with a private key that has no passphrase")
        if not known_hosts.strip():
            raise ValueError(
                "an SFTP repository needs --known-hosts with the server's host key: save the output of "
                f"`ssh-keyscan -p {server.port} {server.host}`, and check its fingerprint"
            )


def parse_environment(text: str) -> dict[str, str]:
    """Parse lines of `[export] NAME=VALUE`, whose value may be in quotes. Raises ValueError."""
    found = {}
    for number, line in enumerate(map(str.strip, text.split("\n")), 1):
        if line and not line.startswith("#"):
            if (match := re.fullmatch(r"""(?:export +)?(\w+)=(["']?)(.*)\2""", line)) is None:
                raise ValueError(f"line {number} of --env-file is invalid: write NAME=VALUE")
            found[match[1]] = match[3]
    return found


def parse_keep(text: str) -> dict[str, int]:
    """Parse a retention policy such as `hourly=24,daily=7`. Raises ValueError."""
    policy: dict[str, int] = {}
    for item in text.split(","):
        rule, _, count = item.strip().partition("=")
        if rule not in KEEP_RULES or rule in policy:
            raise ValueError(f"use RULE=COUNT,... with each of {', '.join(KEEP_RULES)} at most once")
        if not re.fullmatch(r"[0-9]{1,5}", count) or not 1 <= int(count) <= MAX_KEEP:
            raise ValueError(f"{rule} needs a count from 1 to {MAX_KEEP}, as in {rule}=7")
        policy[rule] = int(count)
    return policy


def format_keep(policy: Mapping[str, int]) -> str:
    """Return a retention policy as `parse_keep` reads it."""
    return ",".join(f"{rule}={policy[rule]}" for rule in KEEP_RULES if rule in policy)
