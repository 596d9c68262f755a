"""Git LFS, in the sandbox.

Only the files that a stack uses are fetched, since a repository may hold far more. The loader finds them when
the network is gone, so the daemon then starts a second sandbox, with their list.
"""

import os
import re
import shutil
from collections import Counter
from collections.abc import Iterable, Mapping
from pathlib import Path

from swarmpy.features.git.adapter.remote import GIT_DIR, GitError, git
from swarmpy.features.git.port import LfsObject
from swarmpy.model.objects import GitRepository

OBJECTS = Path("/lfs")
"""Where the loader's root directory has the fetched objects."""
_VERSION = "version https://git-lfs.github.com/spec/v1"
_POINTER = re.compile(
    rf"{re.escape(_VERSION)}\r?\noid sha256:([0-9a-f]{{64}})\r?\nsize (\d{{1,18}})\s*".encode()
)
_SURROGATE = re.compile(r"[\udc80-\udcff]")
_REF = "refs/heads/wanted"
_SETTINGS = ("lfs.ssh.automultiplex=false", "lfs.transfer.maxretries=2")


def parse_pointer(content: bytes) -> LfsObject | None:
    """Return what a pointer stands for, or None if it is malformed or needs an extension."""
    found = _POINTER.fullmatch(content)
    return LfsObject(found[1].decode(), int(found[2])) if found else None


def objects_of(pointers: Iterable[Path]) -> dict[str, LfsObject]:
    """Return what these pointer files stand for, by path. JSON cannot carry a name that is not UTF-8."""
    named = {str(path): parse_pointer(path.read_bytes()) for path in pointers}
    return {name: one for name, one in named.items() if one and not _SURROGATE.search(name)}


def fetch(repository: GitRepository, wanted: Iterable[LfsObject], root: Path) -> None:
    """Download the objects to `OBJECTS` below `root`. Raises GitError.

    git-lfs is shown a commit of ours that has nothing but their pointers. So it reads neither the project's
    `.lfsconfig`, which could name any server, nor its file names.
    """
    script = f"commit {_REF}\ncommitter swarmpy <> 0 +0000\ndata 0\n"
    for one in set(wanted):
        pointer = f"{_VERSION}\noid sha256:{one.oid}\nsize {one.size}\n"
        script += f"M 644 inline {one.oid}\ndata {len(pointer)}\n{pointer}"
    git("fast-import", "--quiet", stdin=script)
    settings = (f"remote.origin.url={repository.url}", *_SETTINGS)
    try:
        git(*(word for one in settings for word in ("-c", one)), "lfs", "fetch", "origin", _REF)
    except GitError as error:
        raise GitError(f"its Git LFS files are not available: {error}") from None
    (GIT_DIR / "lfs/objects").rename(f"{root}{OBJECTS}")


def fill(files: Mapping[str, LfsObject]) -> None:
    """Replace the pointers with the objects. One that was not fetched stays, for the loader to refuse."""
    uses = Counter(one.oid for one in files.values())
    for path, one in files.items():
        source = OBJECTS / one.oid[:2] / one.oid[2:4] / one.oid
        uses[one.oid] -= 1
        if not source.exists():
            continue
        if uses[one.oid]:
            shutil.copyfile(source, path)
        else:  # the root directory may have no room for a copy
            shutil.copymode(path, source)
            os.replace(source, path)
