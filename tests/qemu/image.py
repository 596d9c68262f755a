"""The VM's disk image, built by recipe.sh and cached.

The cache is $SWARMPY_QEMU_CACHE or ~/.cache/swarmpy-qemu. It holds one directory, named by a digest of the
build inputs. It is safe to delete; the next run rebuilds it in about four minutes.
"""

from __future__ import annotations

import hashlib
import os
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path

from tests import debian
from tests.qemu.errors import MachineError

ROOT = Path(__file__).resolve().parent.parent.parent
RECIPE = Path(__file__).with_name("recipe.sh")
LOCK = ROOT / "requirements.lock"
SUITE = "bookworm"
"""Its Python version, 3.11, must match `_PYTHON`."""
_PYTHON = (3, 11)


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


def ensure(tell: Callable[[str], None]) -> Image:
    """Return the cached image, building it if necessary. Raises MachineError."""
    wanted = cache() / _digest()
    if not wanted.is_dir():
        tell(f"no disk in {cache()}: building one, which takes a few minutes")
        _build(wanted, tell)
    return Image(wanted)


def _digest() -> str:
    whole = hashlib.sha256()
    for part in (RECIPE.read_bytes(), LOCK.read_bytes(), SUITE.encode()):
        whole.update(hashlib.sha256(part).digest())
    return whole.hexdigest()[:16]


def _build(wanted: Path, tell: Callable[[str], None]) -> None:
    if os.geteuid() != 0:
        raise MachineError("building the VM's disk needs root (debootstrap); run the same command with sudo")
    if sys.version_info[:2] != _PYTHON:
        raise MachineError("the disk needs packages for Python 3.11; run the same command with that Python")
    try:
        mirror = debian.mirror()
    except debian.DownloadError as error:
        raise MachineError(str(error)) from None
    cache().mkdir(parents=True, exist_ok=True)
    with tempfile.TemporaryDirectory(prefix="making-", dir=cache()) as place:
        wheels, new = Path(place) / "wheels", Path(place) / "new"
        wheels.mkdir()
        new.mkdir(mode=0o700)
        tell("fetching the locked Python packages")
        fetch = [
            sys.executable,
            "-m",
            "pip",
            "wheel",
            "--quiet",
            "--use-pep517",
            "--no-input",
            "--disable-pip-version-check",
        ]
        _run([*fetch, "--require-hashes", "-r", str(LOCK), "-w", str(wheels)], "fetching the Python packages")
        # Private namespaces ensure that the recipe leaves no mounts or processes behind.
        alone = ["unshare", "--mount", "--pid", "--fork", "--kill-child", "--propagation", "private"]
        words = ["sh", str(RECIPE), str(new), mirror, SUITE, str(wheels)]
        _run([*alone, *words], "building the disk", shown=True)
        for older in cache().iterdir():
            if older != Path(place) and not older.name.startswith("making-"):
                shutil.rmtree(older)
        new.rename(wanted)


def _run(command: list[str], what: str, *, shown: bool = False) -> None:
    output = None if shown else subprocess.PIPE
    done = subprocess.run(
        command, check=False, stdin=subprocess.DEVNULL, stdout=output, stderr=subprocess.STDOUT, text=True
    )
    if done.returncode:
        words = "see the output above" if shown else (done.stdout or "").strip()[-2000:]
        raise MachineError(f"{what} failed (exit status {done.returncode}): {words}")
