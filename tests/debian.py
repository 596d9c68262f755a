"""Downloads packages of other Debian releases with a private apt state, leaving this machine's own untouched."""

from __future__ import annotations

import re
import subprocess
import tempfile
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path

SOURCES = Path("/etc/apt")
KEYRING = "/usr/share/keyrings/debian-archive-keyring.gpg"


class DownloadError(Exception):
    """apt failed, or this machine has no Debian mirror."""


def mirror() -> str:
    """Return the first Debian mirror in this machine's apt configuration. Raises DownloadError."""
    for path in [SOURCES / "sources.list", *sorted(SOURCES.glob("sources.list.d/*"))]:
        if path.suffix in (".list", ".sources") and path.exists():
            found = re.search(
                r"^(?:URIs:|deb)\s.*?(\S+://\S+/debian)/?(?:\s|$)", path.read_text(), re.MULTILINE
            )
            if found:
                return found[1]
    raise DownloadError(f"{SOURCES} names no Debian mirror (a URL that ends in /debian): run this on Debian")


class Suite:
    """The package index of one Debian release; see `suite`."""

    def __init__(self, name: str, state: Path) -> None:
        (state / "lists/partial").mkdir(parents=True)
        (state / "status").touch()
        (state / "sources.list").write_text(f"deb [signed-by={KEYRING}] {mirror()} {name} main\n")
        settings = {
            "Dir::Etc::sourcelist": state / "sources.list",
            "Dir::Etc::sourceparts": "-",
            "Dir::State::lists": state / "lists",
            "Dir::State::status": state / "status",
            "Dir::Cache": state,
            "Dir::Cache::archives": state / "archives",
            "Acquire::Languages": "none",
            "APT::Sandbox::User": "root",
        }
        self._state = state
        self._options = [f"-o{key}={value}" for key, value in settings.items()]
        self._apt("apt-get", "update", "--error-on=any")

    def dependency(self, package: str) -> str:
        """Return the package that a metapackage depends on."""
        return re.findall(r"Depends: (\S+)", self._apt("apt-cache", "depends", package))[0]

    def libraries(self, package: str) -> list[str]:
        """Return the shared libraries that a package needs, directly or through other libraries."""
        found = [package]
        for name in found:
            needed = re.findall(r"Depends: ((?:lib|zlib)\S+)", self._apt("apt-cache", "depends", name))
            found += sorted(set(needed) - set(found))
        return found[1:]

    def download(self, package: str, directory: Path) -> Path:
        """Download a package into `directory` and return its path."""
        self._apt("apt-get", "download", package, cwd=directory)
        return next(directory.glob(f"{package}_*.deb"))

    def unpack(self, packages: Sequence[str], root: Path) -> None:
        """Unpack packages and all that they depend on into `root`, without running their scripts."""
        archives = self._state / "archives"
        (archives / "partial").mkdir(parents=True, exist_ok=True)
        self._apt("apt-get", "install", "--download-only", "--no-install-recommends", "--yes", *packages)
        for package in sorted(archives.glob("*.deb")):
            subprocess.run(["dpkg-deb", "--extract", package, root], check=True)
            package.unlink()

    def _apt(self, program: str, *words: str, cwd: Path | None = None) -> str:
        done = subprocess.run(
            [program, *self._options, *words], capture_output=True, text=True, check=False, cwd=cwd
        )
        if done.returncode:
            raise DownloadError(f"{program} {' '.join(words)} failed: {done.stderr.strip()}")
        return done.stdout


@contextmanager
def suite(name: str) -> Iterator[Suite]:
    """Open a release by its code name, such as "trixie". Raises DownloadError."""
    with tempfile.TemporaryDirectory(prefix="swarmpy-apt-") as state:
        yield Suite(name, Path(state))
