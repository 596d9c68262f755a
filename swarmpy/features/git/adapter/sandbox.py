"""The process that runs git and the Compose loader for the daemon (protocol.py), in three stages:

1. git talks to the server. It has the network, the credentials and the system's programs.
2. git writes the commit's files. The network and the credentials are gone.
3. The loader reads them. Its root directory holds nothing else but the list of time zones.
"""

from __future__ import annotations

import io
import os
import re
import shutil
import subprocess
import sys
from importlib.resources import files
from pathlib import Path
from typing import Any
from urllib.parse import quote

import msgspec
from msgspec.structs import replace

from swarmpy.features.git.adapter import jail, loader
from swarmpy.features.git.adapter.protocol import LENGTH, Reply, Request, frame
from swarmpy.features.git.plan.settings import parse_url
from swarmpy.features.git.port import Listing, LoadOptions, Project
from swarmpy.model import decoding
from swarmpy.model.objects import GitRepository

_KEYS, _GIT, _FILES = Path("/keys"), Path("/git"), Path("/files")
_SSH = (
    f"ssh -F /dev/null -i {_KEYS}/id -o IdentitiesOnly=yes -o BatchMode=yes -o ConnectTimeout=20 "
    f"-o ServerAliveInterval=10 -o HostKeyAlias=server -o UserKnownHostsFile={_KEYS}/known_hosts "
    "-o GlobalKnownHostsFile=/dev/null -o UpdateHostKeys=no -o CheckHostIP=no -o LogLevel=ERROR "
    "-o StrictHostKeyChecking=accept-new"
)
_ENVIRONMENT = {
    "PATH": "/usr/local/bin:/usr/bin:/bin",
    "LC_ALL": "C",
    "GIT_DIR": str(_GIT),
    "GIT_ALLOW_PROTOCOL": "ssh:https",
    "GIT_TERMINAL_PROMPT": "0",
    "GIT_SSH_COMMAND": _SSH,
    "GIT_SSH_VARIANT": "ssh",
}
_SETTINGS = (
    f"credential.helper=store --file {_KEYS}/token",
    "pack.threads=1",
    "fetch.unpackLimit=1",
    "gc.auto=0",
)
_DEPTHS = (10, 100, 1000)
"""How far back a branch is searched for a commit that its server does not offer."""
_HEAD = re.compile(r"(?m)^([0-9a-f]{40}|[0-9a-f]{64})\trefs/heads/(.+)$")
_DEFAULT = re.compile(r"(?m)^ref: refs/heads/(.+)\tHEAD$")
_NOISE = re.compile(r"^$|^Please make sure|^and the repository|^fatal: Could not read from remote")
_REFUSED_LOGIN = re.compile(r"Authentication failed|returned error: 40[13]")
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


def _git(*arguments: str) -> str:
    command = ["git", *(word for setting in _SETTINGS for word in ("-c", setting)), *arguments]
    result = subprocess.run(
        command,
        stdin=subprocess.DEVNULL,
        capture_output=True,
        env=_ENVIRONMENT,
        user=jail.USER_ID,
        group=jail.USER_ID,
        extra_groups=(),
        check=False,
    )
    if result.returncode:
        text = result.stderr[-4000:].decode(errors="replace")
        lines = (line.strip().removeprefix("fatal: ") for line in text.splitlines() if not _NOISE.match(line))
        message = "; ".join(lines)[-500:] or f"git exited with {result.returncode}"
        raise GitError(_CHANGED_KEY if "Host key verification failed" in text else message)
    return result.stdout.decode(errors="backslashreplace")


def _give(path: Path, text: str | None = None) -> None:
    """Create a directory or a private file that belongs to git's user."""
    if text is None:
        path.mkdir(parents=True)
    else:
        path.write_text(text, encoding="utf-8")
        path.chmod(0o600)
    os.chown(path, jail.USER_ID, jail.USER_ID)


def _write_credentials(repository: GitRepository) -> None:
    address = parse_url(repository.url)
    login = f"{quote(address.user or 'x-access-token', safe='')}:{quote(repository.token, safe='')}"
    host = repository.url.split("/")[2].rpartition("@")[2] if repository.token else ""
    _give(_KEYS)
    _give(_KEYS / "id", repository.private_key)
    _give(_KEYS / "known_hosts", repository.host_key and f"server {repository.host_key}\n")
    _give(_KEYS / "token", repository.token and f"https://{login}@{host}\n")


def _list_branches(repository: GitRepository) -> Listing:
    try:
        text = _git("ls-remote", "--symref", "--", repository.url, "HEAD", "refs/heads/*")
    except GitError as error:
        denied = str(error) != _CHANGED_KEY and not _NO_ANSWER.search(str(error))
        listing = Listing(error=str(error), denied=denied)
        if repository.token and not parse_url(repository.url).user and _REFUSED_LOGIN.search(str(error)):
            listing = replace(listing, error=f"{error}; {_NAME_A_USER}")
    else:
        heads = {branch: commit for commit, branch in _HEAD.findall(text)}
        listing = Listing(heads=heads, default_branch=next(iter(_DEFAULT.findall(text)), ""))
    known = (_KEYS / "known_hosts").read_text(encoding="utf-8").split()
    return replace(listing, host_key=" ".join(known[1:3]))


def _fetch(repository: GitRepository, commit: str, branch: str) -> None:
    """Fetch a commit. A server without protocol 2, such as plain sshd, offers only the tips of branches."""
    fetch = ("fetch", "--quiet", "--no-tags", "--no-recurse-submodules")
    try:
        _git(*fetch, "--depth=1", repository.url, commit)
    except GitError:
        tip = _list_branches(repository).heads.get(branch, commit)
        if tip == commit:
            raise
        for depth in _DEPTHS:
            _git(*fetch, f"--depth={depth}", repository.url, tip)
            if commit in _git("rev-list", tip).split():
                return
        raise GitError(f"it is not among the last {_DEPTHS[-1]} commits of its branch") from None


def _check_out(repository: GitRepository, commit: str, options: LoadOptions) -> tuple[Reply, loader.Contexts]:
    """Check out a commit and load its project.

    The commit is fetched by its ID, so no branch's name is ever an argument.
    """
    _give(_GIT)
    tree = _FILES / loader.DIRECTORY.lstrip("/")
    _give(tree)
    is_fetched = False
    try:
        object_format = ["--object-format=sha256"] if len(commit) == 64 else []
        _git("init", "--quiet", "--bare", "--template=", *object_format)
        _fetch(repository, commit, options.branch)
        is_fetched = True
        shutil.rmtree(_KEYS)
        jail.disconnect()
        date, author, subject = _git("log", "-1", "--format=%ct%x00%an%x00%s", commit).split("\0", 2)
        _git(f"--work-tree={tree}", "read-tree", "--reset", "-u", commit)
    except GitError as error:
        if re.search("No space left|unable to write|Out of memory", str(error)):
            message = f"it has over {jail.capacity() >> 20} MiB or {jail.MAX_FILES:,} files: make it smaller"
            return Reply(project=Project(error=message)), []
        if is_fetched:
            return Reply(project=Project(error=f"cannot check it out: {error}")), []
        return Reply(Listing(error=str(error))), []
    shutil.rmtree(_GIT)
    Path(f"{_FILES}{loader.EMPTY_FILE}").touch()
    jail.narrow(str(_FILES))
    project, contexts = loader.load(options)
    seconds = int(date) if date.isdecimal() and len(date) < 12 else 0
    about = replace(project, author=author[:100], subject=subject.strip()[:200], committed_at=seconds)
    return Reply(project=about), contexts


def _receive() -> bytes:
    header = sys.stdin.buffer.read(LENGTH.size)
    return sys.stdin.buffer.read(LENGTH.unpack(header)[0]) if header else b""


def _send(data: bytes) -> None:
    sys.stdout.buffer.write(frame(data))
    sys.stdout.buffer.flush()


class _Frames(io.RawIOBase):
    def write(self, data: Any) -> int:
        if data:
            _send(bytes(data))
        return len(data)


def main() -> None:
    """Serve one request."""
    request = decoding.from_json(_receive(), Request)
    zones = str(files("tzdata"))
    if request.options is not None:
        loader.import_everything()
    jail.enter({f"{_FILES}{zones}": zones})
    _write_credentials(request.repository)
    if request.options is None:
        _send(msgspec.json.encode(Reply(_list_branches(request.repository))))
        return
    reply, contexts = _check_out(request.repository, request.commit, request.options)
    _send(msgspec.json.encode(reply))
    while index := _receive():
        loader.pack(*contexts[int(index)], _Frames())
        _send(b"")


if __name__ == "__main__":
    main()
