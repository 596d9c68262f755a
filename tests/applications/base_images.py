"""Stand-ins for the official Python, Node.js, PHP and Redis images, made from Debian 12's packages and conda-forge's Node.js.

python -m tests.applications.base_images     build the missing ones into ~/.cache/swarmpy-images (needs root)

Nothing is installed. An image has only the listed files, their libraries, and busybox. Its shell is dash, as in the
official images: `sh -c "a && b"` stays PID 1 there, and ignores SIGTERM.
"""

import fcntl
import hashlib
import io
import os
import re
import subprocess
import sys
import tarfile
import tempfile
from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field
from pathlib import Path

from swarmpy.lab import images
from tests import debian
from tests.docker_cli import from_conda_forge

CACHE = Path.home() / ".cache" / "swarmpy-images"
SUITE = "bookworm"

_COMMON_PACKAGES = ("busybox-static", "dash")
_COMMON_PATHS = ("bin/busybox", "bin/dash", "lib*/ld-linux*", "lib/*/libgcc_s.so.1")
_COMMON_FILES = {
    "etc/passwd": "root:x:0:0::/root:/bin/sh\nwww-data:x:33:33::/var/www:/bin/false\n",
    "etc/group": "root:x:0:\nwww-data:x:33:\n",
}
_UNUSED = re.compile(
    r"/django/contrib/|/django/conf/locale/(?!en/)\w+/|/(setuptools|lib2to3)/|/zoneinfo/(right|posix)\b"
)


@dataclass(frozen=True)
class BaseImage:
    reference: str
    packages: tuple[str, ...]
    paths: tuple[str, ...]
    """Glob patterns for the files and directories to keep."""
    command: tuple[str, ...]
    prepare: str = ""
    """A script that does the work of the packages' own, in the unpacked tree."""
    settings: Mapping[str, object] = field(default_factory=dict)
    conda_package: str = ""
    """Goes to /usr/local, with micromamba."""

    @property
    def archive(self) -> Path:
        """The cached input for `docker load`. Its name changes with this file."""
        recipe = hashlib.sha256(Path(__file__).read_bytes()).hexdigest()[:12]
        return CACHE / f"{self.reference.replace(':', '-')}-{recipe}.tar"


PYTHON = BaseImage(
    "python:3.11",
    ("python3-django", "gunicorn", "python3-uvicorn", "python3-websockets", "python3-psycopg2", "python3-rq"),
    ("usr/bin/python*", "usr/bin/gunicorn", "usr/bin/rq", "usr/lib/python3*", "usr/share/zoneinfo"),
    ("python",),
    prepare="""
        ln -s python3 /usr/bin/python
        python -m compileall -q -x 'contrib|lib2to3|setuptools' /usr/lib/python3.11 /usr/lib/python3
    """,
)
NODE = BaseImage(
    "node:26",
    ("node-ws",),
    (
        "usr/local/bin/node",
        "usr/local/lib/node",
        "lib/*/libdl.so.2",
        "lib/*/libpthread.so.0",
        "lib/*/librt.so.1",
    ),
    ("node",),
    prepare="mkdir /usr/local/lib/node && cp -rL /usr/share/nodejs/ws /usr/local/lib/node/",
    conda_package="nodejs=26",
)
PHP = BaseImage(
    "php:8.2-fpm-nginx",
    ("php8.2-cli", "php8.2-fpm", "php8.2-pgsql", "nginx"),
    (
        *("usr/bin/php", "usr/sbin/php-fpm", "usr/lib/php/*/pdo*.so", "etc/php", "usr/share/zoneinfo"),
        *("usr/sbin/nginx", "etc/nginx", "var/lib/nginx", "var/log/nginx"),
    ),
    ("php-fpm", "--nodaemonize"),
    prepare="""
        mv /usr/bin/php8.2 /usr/bin/php
        mv /usr/sbin/php-fpm8.2 /usr/sbin/php-fpm
        for api in cli fpm; do
            mkdir -p /etc/php/8.2/$api/conf.d
            printf 'extension=%s\\n' pdo pdo_pgsql >/etc/php/8.2/$api/conf.d/pdo.ini
        done
    """,
    settings={"StopSignal": "SIGQUIT"},
)
REDIS = BaseImage(
    "redis:7",
    ("redis-tools",),
    ("usr/bin/redis-server", "data"),
    ("redis-server", "--protected-mode", "no"),
    prepare="""
        mv /usr/bin/redis-check-rdb /usr/bin/redis-server
        mkdir /data
    """,
    settings={"WorkingDir": "/data", "Volumes": {"/data": {}}, "ExposedPorts": {"6379/tcp": {}}},
)
ALL = (PYTHON, NODE, PHP, REDIS)


def are_cached() -> bool:
    return all(image.archive.exists() for image in ALL)


def build_missing() -> None:
    """Raises DownloadError."""
    CACHE.mkdir(parents=True, exist_ok=True)
    with (CACHE / "lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)  # checkouts share the cache
        if are_cached():
            return
        with debian.suite(SUITE) as suite:
            for image in ALL:
                if not image.archive.exists():
                    _build(image, suite)


def _build(image: BaseImage, suite: debian.Suite) -> None:
    print(f"Building {image.reference}", flush=True)
    with tempfile.TemporaryDirectory(dir=CACHE) as place:
        root, archive = Path(place, "root"), Path(place, "image.tar")
        suite.unpack((*_COMMON_PACKAGES, *image.packages), root)
        if image.conda_package and not from_conda_forge(image.conda_package, root / "usr/local"):
            raise debian.DownloadError(f"micromamba is missing, or could not fetch {image.conda_package}")
        _run_in(root, "/bin/busybox", "sh", "-ec", image.prepare)
        layers = (_layer(root, image),)
        built = images.Image(image.reference, layers, image.command, settings=image.settings)
        archive.write_bytes(images.bundle([built]))
        archive.rename(image.archive)


def _layer(root: Path, image: BaseImage) -> bytes:
    kept = {path for pattern in (*_COMMON_PATHS, *image.paths) for path in _matches(root, pattern)}
    libraries = {name for path in kept for name in _libraries(root, path)}
    layer = io.BytesIO()
    with tarfile.open(fileobj=layer, mode="w") as tar:
        for path in sorted(kept):
            tar.add(path, str(path.relative_to(root)), recursive=False)
        for name in sorted(libraries - {f"/{path.relative_to(root)}" for path in kept}):
            tar.add((root / name[1:]).resolve(), name)
        for applet in sorted(set(_run_in(root, "/bin/busybox", "--list").split()) - {"busybox"}):
            _add(tar, f"bin/{applet}", type=tarfile.SYMTYPE, linkname="dash" if applet == "sh" else "busybox")
        _add(tar, "tmp", type=tarfile.DIRTYPE, mode=0o1777)
        _add(tar, "run", type=tarfile.DIRTYPE, mode=0o755)
        for name, text in _COMMON_FILES.items():
            _add(tar, name, text)
    return layer.getvalue()


def _matches(root: Path, pattern: str) -> Iterator[Path]:
    for found in root.glob(pattern):
        below = () if found.is_symlink() else found.rglob("*")
        yield from (path for path in (found, *below) if not _UNUSED.search(str(path)))


def _libraries(root: Path, path: Path) -> list[str]:
    """Return the shared libraries that a file needs, and the loader, as absolute paths within `root`."""
    if path.is_symlink() or not path.is_file() or path.name == "busybox":
        return []
    with path.open("rb") as file:
        if file.read(4) != b"\x7fELF":
            return []
    loader = next(root.glob("lib/*/ld-linux*"))
    names = [f"/{one.relative_to(root)}" for one in (loader, path)]
    if path == loader:
        return names
    listed = re.findall(r"=> (/\S+)", _run_in(root, names[0], "--list", names[1]))
    return [names[0], *map(os.path.normpath, listed)]


def _run_in(root: Path, *command: str) -> str:
    return subprocess.check_output(
        ["chroot", root, *command], text=True, env={"PATH": "/usr/sbin:/usr/bin:/bin"}
    )


def _add(tar: tarfile.TarFile, name: str, text: str = "", **attributes: object) -> None:
    entry = tarfile.TarInfo(name)
    entry.size = len(text)
    for attribute, value in attributes.items():
        setattr(entry, attribute, value)
    tar.addfile(entry, io.BytesIO(text.encode()))


if __name__ == "__main__":
    try:
        build_missing()
    except (debian.DownloadError, subprocess.CalledProcessError, OSError) as error:
        sys.exit(f"The applications' base images could not be built: {error}")
