"""The VM's disk image, built by recipe.sh and cached.

The cache is $SWARMPY_QEMU_CACHE or ~/.cache/swarmpy-qemu. For each system it holds one directory, named by a
digest of the build inputs. It is safe to delete; the next run rebuilds it in about four minutes.
"""

import hashlib
import os
import shutil
import subprocess
import tempfile
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path

from tests import debian, offline
from tests.qemu.errors import MachineError

ROOT = Path(__file__).resolve().parent.parent.parent
RECIPE = Path(__file__).with_name("recipe.sh")


@dataclass(frozen=True, slots=True)
class System:
    """What a disk holds. recipe.sh describes the kinds."""

    suite: str
    python: str
    """The distribution's own, on which the last release runs."""
    kind: str


DEBIAN_12 = System("bookworm", "3.11", "ready")
DEBIAN_13 = System("trixie", "3.13", "bare")


@dataclass(frozen=True, slots=True)
class Image:
    """A directory with the disk, kernel, initrd and SSH key."""

    directory: Path

    @property
    def disk(self) -> Path:
        return self.directory / "disk"

    @property
    def kernel(self) -> Path:
        return self.directory / "kernel"

    @property
    def initrd(self) -> Path:
        return self.directory / "initrd"

    @property
    def key(self) -> Path:
        return self.directory / "key"


def cache() -> Path:
    """Return the image cache directory."""
    given = os.environ.get("SWARMPY_QEMU_CACHE")
    return Path(given) if given else Path.home() / ".cache" / "swarmpy-qemu"


def ensure(tell: Callable[[str], None], system: System = DEBIAN_12) -> Image:
    """Return the cached image, building it if necessary. Raises MachineError."""
    wanted = cache() / system.suite / _digest(system)
    if not wanted.is_dir():
        tell(f"no disk in {cache()}: building one, which takes a few minutes")
        _build(system, wanted, tell)
    return Image(wanted)


def _digest(system: System) -> str:
    whole = hashlib.sha256()
    for part in (RECIPE.read_bytes(), offline.recipe(), repr(system).encode()):
        whole.update(hashlib.sha256(part).digest())
    return whole.hexdigest()[:16]


def _build(system: System, wanted: Path, tell: Callable[[str], None]) -> None:
    if os.geteuid() != 0:
        raise MachineError("building the VM's disk needs root (debootstrap); run the same command with sudo")
    try:
        mirror = debian.mirror()
    except debian.DownloadError as error:
        raise MachineError(str(error)) from None
    wanted.parent.mkdir(parents=True, exist_ok=True)
    with tempfile.TemporaryDirectory(prefix="making-", dir=wanted.parent) as place:
        packages, new = Path(place) / "packages", Path(place) / "new"
        new.mkdir(mode=0o700)
        # Private namespaces ensure that the recipe leaves no mounts or processes behind.
        alone = ["unshare", "--mount", "--pid", "--fork", "--kill-child", "--propagation", "private"]
        words = ["sh", str(RECIPE), str(new), mirror, system.suite, str(packages), system.kind]
        tell("fetching the pinned Python and the locked packages")
        try:
            offline.fill(packages, system.python)
            subprocess.run([*alone, *words], check=True, stdin=subprocess.DEVNULL)
        except subprocess.CalledProcessError as error:
            raise MachineError(f"building the disk failed; see the output above. {error}") from None
        for older in wanted.parent.iterdir():
            if older != Path(place) and not older.name.startswith("making-"):
                shutil.rmtree(older)
        new.rename(wanted)
