"""The process that runs git and the Compose loader for the daemon (protocol.py), in three stages:

1. git and git-lfs talk to the server. They have the network, the credentials and the system's programs.
2. git writes the commit's files. The network and the credentials are gone.
3. The loader reads them. Its root directory holds nothing else but the list of time zones.
"""

import errno
import io
import re
import shutil
from importlib.resources import files
from pathlib import Path
from typing import Any

import msgspec
from msgspec.structs import replace

from swarmpy.features.git.adapter import ignored, jail, lfs, loader
from swarmpy.features.git.adapter.frames import receive, send
from swarmpy.features.git.adapter.protocol import Reply, Request
from swarmpy.features.git.adapter.remote import (
    GIT_DIR,
    KEYS,
    GitError,
    git,
    give,
    list_branches,
    tag_object,
    write_credentials,
)
from swarmpy.features.git.plan.remotes import Listing
from swarmpy.features.git.port import Project
from swarmpy.model import decoding
from swarmpy.model.labels import cron
from swarmpy.model.objects import GitRepository

_FILES = Path("/files")
_DEPTHS = (10, 100, 1000)
"""How far back a branch is searched for a commit that its server does not offer."""


def _fetch(repository: GitRepository, commit: str, branch: str) -> None:
    """Fetch a commit, by its ID if the server allows that.

    A server without git's protocol 2, such as plain sshd, offers only the objects that its refs name. The
    commit is then fetched through its annotated tag, or through its branch's history.
    """
    fetch = ("fetch", "--quiet", "--no-tags", "--no-recurse-submodules")
    try:
        git(*fetch, "--depth=1", repository.url, commit)
    except GitError:
        tip = list_branches(repository).heads.get(branch, commit)
        if tip == commit:
            if not (tag := tag_object(repository, commit)):
                raise
            git(*fetch, "--depth=1", repository.url, tag)
            return
        for depth in _DEPTHS:
            git(*fetch, f"--depth={depth}", repository.url, tip)
            if commit in git("rev-list", tip).split():
                return
        raise GitError(f"it is not among the last {_DEPTHS[-1]} commits of its branch") from None


def _check_out(request: Request) -> tuple[Reply, loader.Contexts]:
    """Check out a commit and load its project.

    The commit is fetched by its ID, so no branch's name is ever an argument.
    """
    repository, commit = request.repository, request.commit
    too_large = f"it has over {jail.capacity() >> 20} MiB or {jail.MAX_FILES:,} files: make it smaller"
    if request.lfs_files:
        too_large += ", or list the Git LFS files that no image needs in .dockerignore"
    if sum(one.size for one in request.lfs_files.values()) > jail.capacity():
        return Reply(project=Project(error=too_large)), []
    give(GIT_DIR)
    tree = _FILES / loader.DIRECTORY.lstrip("/")
    give(tree)
    is_fetched = False
    try:
        object_format = ["--object-format=sha256"] if len(commit) == 64 else []
        git("init", "--quiet", "--bare", "--template=", *object_format)
        _fetch(repository, commit, request.options.branch)
        if request.lfs_files:
            lfs.fetch(repository, request.lfs_files.values(), _FILES)
        is_fetched = True
        shutil.rmtree(KEYS)
        jail.disconnect()
        date, author, subject = git("log", "-1", "--format=%ct%x00%an%x00%s", commit).split("\0", 2)
        git(f"--work-tree={tree}", "read-tree", "--reset", "-u", commit)
        ignored_folders = ignored.folders(tree, git)
    except GitError as error:
        if re.search("[Nn]o space left|unable to write|Out of memory", str(error)):
            return Reply(project=Project(error=too_large)), []
        if is_fetched:
            return Reply(project=Project(error=f"cannot check it out: {error}")), []
        return Reply(Listing(error=str(error))), []
    shutil.rmtree(GIT_DIR)
    Path(f"{_FILES}{loader.EMPTY_FILE}").touch()
    jail.narrow(str(_FILES))
    try:
        lfs.fill(request.lfs_files)
    except OSError as error:
        problem = too_large if error.errno == errno.ENOSPC else f"cannot check it out: {error}"
        return Reply(project=Project(error=problem)), []
    project, contexts = loader.load(request.options, ignored_folders)
    seconds = int(date) if date.isdecimal() and len(date) < 12 else 0
    about = replace(project, author=author[:100], subject=subject.strip()[:200], committed_at=seconds)
    return Reply(project=about), contexts


class _Frames(io.RawIOBase):
    def write(self, data: Any) -> int:
        if data:
            send(bytes(data))
        return len(data)


def main() -> None:
    """Serve one request."""
    request = decoding.from_json(receive(), Request)
    zones = str(files("tzdata"))
    cron.parse_timezone("Europe/Berlin")  # imports the package that reads time zones
    jail.enter({f"{_FILES}{zones}": zones})
    write_credentials(request.repository)
    reply, contexts = _check_out(request)
    send(msgspec.json.encode(reply))
    while index := receive():
        loader.pack(*contexts[int(index)], _Frames())
        send(b"")


if __name__ == "__main__":
    main()
