"""Runs git against a repository's server, inside the jail.

Run as a program, this module receives a repository and replies with its `Listing`. It does not import the
Compose loader, because that import would be most of a poll's cost.
"""

import os
import re
import subprocess
from pathlib import Path
from urllib.parse import quote

import msgspec
from msgspec.structs import replace

from swarmpy.features.git.adapter import jail
from swarmpy.features.git.adapter.frames import receive, send
from swarmpy.features.git.plan.remotes import Listing, parse_url
from swarmpy.model import decoding
from swarmpy.model.objects import GitRepository

KEYS, GIT_DIR = Path("/keys"), Path("/git")
_SSH = (
    f"ssh -F /dev/null -i {KEYS}/id -o IdentitiesOnly=yes -o BatchMode=yes -o ConnectTimeout=20 "
    f"-o ServerAliveInterval=10 -o HostKeyAlias=server -o UserKnownHostsFile={KEYS}/known_hosts "
    "-o GlobalKnownHostsFile=/dev/null -o UpdateHostKeys=no -o CheckHostIP=no -o LogLevel=ERROR "
    "-o StrictHostKeyChecking=accept-new"
)
_ENVIRONMENT = {
    "PATH": "/usr/local/bin:/usr/bin:/bin",
    "LC_ALL": "C",
    "GIT_DIR": str(GIT_DIR),
    "GIT_ALLOW_PROTOCOL": "ssh:https",
    "GIT_TERMINAL_PROMPT": "0",
    "GIT_SSH_COMMAND": _SSH,
    "GIT_SSH_VARIANT": "ssh",
}
_SETTINGS = (
    f"credential.helper=store --file {KEYS}/token",
    "pack.threads=1",
    "fetch.unpackLimit=1",
    "gc.auto=0",
)
_HEAD = re.compile(r"(?m)^([0-9a-f]{40}|[0-9a-f]{64})\trefs/heads/(.+)$")
_TAG = re.compile(r"(?m)^([0-9a-f]{40}|[0-9a-f]{64})\trefs/tags/([^^\n]+)(?:\^\{})?$")
"""Matches a tag in `git ls-remote`.

An annotated tag has two lines: first the tag object's ID, and then its commit's.
"""
_DEFAULT = re.compile(r"(?m)^ref: refs/heads/(.+)\tHEAD$")
_NOISE = re.compile(r"^$|^Please make sure|^and the repository|^fatal: Could not read from remote")
_REFUSED_LOGIN = re.compile(r"Authentication failed|returned error: 40[13]")
_THROTTLED = re.compile(r"returned error: 429|[Tt]oo [Mm]any [Rr]equests|[Rr]ate.limit")
_NO_ANSWER = re.compile(
    r"ssh: connect to host|Could not resolve|[Tt]imed out|Timeout, server|kex_exchange_identification"
    r"|Connection (closed|reset) by|Unable to negotiate|Failed to connect"
)
_NAME_A_USER = (
    "if the token needs a certain user, such as Bitbucket's x-token-auth, use the URL https://USER@HOST/PATH"
)
_CHANGED_KEY = (
    "the server's host key is not the pinned one: if it was replaced, give the new one with 'swarmpy stack "
    "follow --host-key'"
)


class GitError(Exception):
    """git failed."""


def git(*arguments: str, stdin: str = "", also_ok: int = 0) -> str:
    """Run git as the jail's user, and return its output. Raises GitError unless it exits 0 or `also_ok`."""
    command = ["git", *(word for setting in _SETTINGS for word in ("-c", setting)), *arguments]
    result = subprocess.run(
        command,
        input=stdin.encode(),
        capture_output=True,
        env=_ENVIRONMENT,
        user=jail.USER_ID,
        group=jail.USER_ID,
        extra_groups=(),
        check=False,
    )
    if result.returncode not in (0, also_ok):
        text = result.stderr[-4000:].decode(errors="replace")
        lines = (line.strip().removeprefix("fatal: ") for line in text.splitlines() if not _NOISE.match(line))
        message = "; ".join(lines)[-500:] or f"git exited with {result.returncode}"
        raise GitError(_CHANGED_KEY if "Host key verification failed" in text else message)
    return result.stdout.decode(errors="backslashreplace")


def give(path: Path, text: str | None = None) -> None:
    """Create a directory or a private file that belongs to git's user."""
    if text is None:
        path.mkdir(parents=True)
    else:
        path.write_text(text, encoding="utf-8")
        path.chmod(0o600)
    os.chown(path, jail.USER_ID, jail.USER_ID)


def write_credentials(repository: GitRepository) -> None:
    """Store the key, the pinned host key and the token where git finds them."""
    address = parse_url(repository.url)
    login = f"{quote(address.user or 'x-access-token', safe='')}:{quote(repository.token, safe='')}"
    host = repository.url.split("/")[2].rpartition("@")[2] if repository.token else ""
    give(KEYS)
    give(KEYS / "id", repository.private_key)
    give(KEYS / "known_hosts", repository.host_key and f"server {repository.host_key}\n")
    give(KEYS / "token", repository.token and f"https://{login}@{host}\n")


def list_branches(
    repository: GitRepository, *, with_default: bool = False, with_tags: bool = False
) -> Listing:
    """Ask the server for its branches, and optionally for its tags or its default branch.

    `with_default` is costly: the server then sends all refs, including those of pull requests.
    """
    try:
        if with_default:
            text = git("ls-remote", "--symref", "--", repository.url, "HEAD", "refs/heads/*")
        else:
            text = git("ls-remote", "--heads", *(["--tags"] if with_tags else []), "--", repository.url)
    except GitError as error:
        throttled = bool(_THROTTLED.search(str(error)))
        denied = str(error) != _CHANGED_KEY and not throttled and not _NO_ANSWER.search(str(error))
        listing = Listing(error=str(error), denied=denied, throttled=throttled)
        if repository.token and not parse_url(repository.url).user and _REFUSED_LOGIN.search(str(error)):
            listing = replace(listing, error=f"{error}; {_NAME_A_USER}")
    else:
        heads = {branch: commit for commit, branch in _HEAD.findall(text)}
        tags = {tag: commit for commit, tag in _TAG.findall(text)}
        listing = Listing(heads=heads, tags=tags, default_branch=next(iter(_DEFAULT.findall(text)), ""))
    known = (KEYS / "known_hosts").read_text(encoding="utf-8").split()
    return replace(listing, host_key=" ".join(known[1:3]))


def tag_object(repository: GitRepository, commit: str) -> str:
    """Return the ID of an annotated tag of the commit, or "". Raises GitError."""
    refs = _TAG.findall(git("ls-remote", "--tags", "--", repository.url))
    objects = {tag: key for key, tag in reversed(refs)}
    return next((objects[tag] for key, tag in refs if key == commit != objects[tag]), "")


def main() -> None:
    """Serve one poll."""
    repository, with_default, with_tags = decoding.from_json(receive(), tuple[GitRepository, bool, bool])
    jail.enter({})
    write_credentials(repository)
    send(msgspec.json.encode(list_branches(repository, with_default=with_default, with_tags=with_tags)))


if __name__ == "__main__":
    main()
