"""A lab image of real PostgreSQL, assembled from Debian's installed files. Tests that use it are marked `postgres`.

It has the server, psql, pg_dump, pg_isready, pg_amcheck and busybox, and follows the conventions of the official image: it
initializes an empty $PGDATA from POSTGRES_PASSWORD, POSTGRES_USER and POSTGRES_DB, trusts local connections, stops on
SIGINT, and declares its volume and port.
"""

import io
import os
import subprocess
import tarfile
import tempfile
from pathlib import Path
from typing import TYPE_CHECKING

from swarmpy.lab import images, preflight

if TYPE_CHECKING:
    from tests.e2e.cluster import Cluster

IMAGE = "registry:5000/postgres:1"
DATA = "/var/lib/postgresql/data"

_PROGRAMS = ("postgres", "initdb", "pg_ctl", "psql", "pg_dump", "pg_isready", "pg_amcheck")
_MODULES = ("plpgsql", "dict_snowball", "amcheck")
_USER_ID = 999

_ENTRYPOINT = r"""#!/bin/sh
set -e
case "$1" in -*) set -- postgres "$@" ;; esac
[ "$1" = postgres ] || exec "$@"
if [ "$(id -u)" = 0 ]; then
    mkdir -p "$PGDATA"
    chown -R postgres:postgres "$PGDATA"
    chmod 700 "$PGDATA"
    exec su postgres -c 'exec "$0" "$@"' -- "$0" "$@"
fi
if [ ! -s "$PGDATA/PG_VERSION" ]; then
    : "${POSTGRES_PASSWORD:?must be set to initialize a database}" "${POSTGRES_USER:=postgres}"
    printf '%s\n' "$POSTGRES_PASSWORD" >/tmp/password
    initdb --username "$POSTGRES_USER" --pwfile /tmp/password --auth trust --encoding UTF8 $POSTGRES_INITDB_ARGS
    rm /tmp/password
    echo "host all all all scram-sha-256" >>"$PGDATA/pg_hba.conf"
    echo "listen_addresses = '*'" >>"$PGDATA/postgresql.conf"
    if [ "${POSTGRES_DB:=$POSTGRES_USER}" != postgres ]; then
        echo "CREATE DATABASE \"$POSTGRES_DB\"" | postgres --single -c exit_on_error=on postgres
    fi
fi
exec "$@"
"""


def installation() -> Path | None:
    """Return /usr/lib/postgresql/VERSION of the newest installed server, if there is one."""
    found = [server.parents[1] for server in Path("/usr/lib/postgresql").glob("*/bin/postgres")]
    return max(found, key=lambda path: float(path.name), default=None)


def push(cluster: Cluster, node: str = "m1", reference: str = IMAGE, home: Path | None = None) -> str:
    """Build the image in a node's Engine, push it to the lab's registry, and return its reference."""
    with tempfile.NamedTemporaryFile(suffix=".tar") as file:
        Path(file.name).write_bytes(archive(reference, home))
        cluster.engine("load", "-i", file.name, node=node, seconds=300)
    cluster.engine("push", "-q", reference, node=node, seconds=300)
    return reference


def archive(reference: str, home: Path | None = None) -> bytes:
    """Return the image as input for `docker load`. `home` is a conda environment with another version."""
    home = home or installation()
    assert home, "PostgreSQL is not installed: mark the test `postgres`"
    layer = io.BytesIO()
    with tarfile.open(fileobj=layer, mode="w", dereference=True) as tar:
        _add_system(tar)
        _add_postgres(tar, home)
    settings = {
        "Env": [f"PATH={home}/bin:/bin", f"PGDATA={DATA}"],
        "Entrypoint": ["docker-entrypoint.sh"],
        "StopSignal": "SIGINT",
        "Volumes": {DATA: {}},
    }
    image = images.Image(reference, (layer.getvalue(),), ("postgres",), port=5432, settings=settings)
    return images.bundle([image])


def _add_postgres(tar: tarfile.TarFile, home: Path) -> None:
    binaries = [home / "bin" / name for name in _PROGRAMS] + [home / f"lib/{name}.so" for name in _MODULES]
    linked = subprocess.check_output(["ldd", *binaries], text=True).split()
    libraries = {os.path.normpath(word) for word in linked if word.startswith("/") and not word.endswith(":")}
    share = home / "share" if (home / "share").exists() else f"/usr/share/postgresql/{home.name}"
    for path in (*binaries, *sorted(libraries), share):
        tar.add(path)
    for zone in ("UTC", "GMT"):
        tar.add(f"/usr/share/zoneinfo/{zone}")
    for directory in ("var/lib/postgresql", DATA, "var/run/postgresql"):
        _add(tar, directory, type=tarfile.DIRTYPE, uid=_USER_ID, gid=_USER_ID)
    _add(tar, "bin/docker-entrypoint.sh", _ENTRYPOINT)


def _add_system(tar: tarfile.TarFile) -> None:
    busybox = preflight.find_busybox()
    tar.add(busybox, "bin/busybox")
    for applet in set(subprocess.check_output([busybox, "--list"], text=True).split()) - {"busybox"}:
        _add(tar, f"bin/{applet}", type=tarfile.SYMTYPE, linkname="busybox")
    _add(tar, "tmp", type=tarfile.DIRTYPE, mode=0o1777)
    user = f"postgres:x:{_USER_ID}:{_USER_ID}::/var/lib/postgresql:/bin/sh"
    _add(tar, "etc/passwd", f"root:x:0:0::/:/bin/sh\n{user}\n")
    _add(tar, "etc/group", f"root:x:0:\npostgres:x:{_USER_ID}:\n")


def _add(tar: tarfile.TarFile, name: str, text: str = "", **attributes: object) -> None:
    entry = tarfile.TarInfo(name.lstrip("/"))
    entry.size, entry.mode = len(text), 0o755
    for attribute, value in attributes.items():
        setattr(entry, attribute, value)
    tar.addfile(entry, io.BytesIO(text.encode()))
