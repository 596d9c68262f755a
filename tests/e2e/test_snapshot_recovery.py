"""A lab is destroyed and recovered from an S3 server that has snapshots of 0.3.0 and new ones."""

import json
import socket
import subprocess
import threading
from contextlib import contextmanager, suppress
from urllib.parse import urlsplit

import pytest

from swarmpy.adapters.linux.netns import run_in_netns
from swarmpy.lab import nodes
from tests import restic_servers as servers
from tests.e2e.cluster import wait_until
from tests.e2e.private_labs import new_lab
from tests.upgrade import release

pytestmark = [pytest.mark.lab, pytest.mark.restic, pytest.mark.s3, pytest.mark.full, pytest.mark.timeout(900)]
WORKERS = ("w1", "w2")
FILL = "head -c 20000000 /dev/urandom >/data/file; ln /data/file /data/link; chown 70:71 /data/file"
DESCRIBE = "sha256sum /data/file; stat -c '%u %g %h' /data/link"


@pytest.fixture
def storage(tmp_path):
    (tmp_path / "s3").mkdir()
    (tmp_path / "password").write_text(servers.PASSWORD)
    (tmp_path / "keys").write_text("".join(f"{name}={value}\n" for name, value in servers.S3_ENV.items()))
    with servers.s3_server(tmp_path / "s3") as repository:
        yield repository


def pump(source, target):
    with suppress(OSError):
        while data := source.recv(1 << 18):
            target.sendall(data)
    with suppress(OSError):
        target.shutdown(socket.SHUT_WR)


@contextmanager
def reachable(cluster, storage, address, directory):
    """Forward an address of the manager to the server, and yield the location there with its flags."""

    def forward(client):
        with client, socket.create_connection(("127.0.0.1", urlsplit(storage.location[3:]).port)) as server:
            (back := threading.Thread(target=pump, args=(server, client), daemon=True)).start()
            pump(client, server)
            back.join()

    def accept():
        with suppress(OSError):
            while True:
                threading.Thread(target=forward, args=(listener.accept()[0],), daemon=True).start()

    network = f"/proc/{nodes.find_program(cluster.lab, cluster.lab.node('m1'), 'daemon').pid}/ns/net"
    with run_in_netns(network, socket.create_server, (address, 9000)) as listener:
        threading.Thread(target=accept, daemon=True).start()
        flags = f"--password-file={directory}/password", f"--env-file={directory}/keys"
        try:
            yield f"s3:http://{address}:9000/backups", *flags
        finally:
            listener.shutdown(socket.SHUT_RDWR)


def shell(cluster, node, script):
    return cluster.swarmpy("exec", f"on-{node}", "sh", "-c", script).stdout


def restic(storage, *arguments, directory=""):
    """Run plain restic with the one password."""
    env = storage.env | {"RESTIC_PASSWORD": storage.password}
    command = ["/usr/bin/restic", "--no-cache", "--repo", f"{storage.location}/{directory}", *arguments]
    return subprocess.check_output(command, env=env)


def latest_volumes(storage):
    manifest = json.loads(restic(storage, "dump", "--tag", "manifest", "latest", "/manifest.json"))
    return {volume["node_name"]: volume for volume in manifest["volumes"]}


def start_services(cluster):
    """Return what the volume of each worker holds."""
    cluster.swarmpy("swarm", "update", "--dispatcher-heartbeat", "60s")
    for node in WORKERS:
        place = f"--constraint=node.hostname=={node}"
        cluster.create(f"on-{node}", place, f"--mount=src=data-{node},dst=/data", "--stop-signal=KILL")
    for node in WORKERS:
        cluster.wait_running(f"on-{node}", 1, seconds=90)
        shell(cluster, node, FILL)
    return {node: shell(cluster, node, DESCRIBE) for node in WORKERS}


def recover(storage, directory, expected, *flags):
    """Only the manager can reach the storage."""
    with new_lab("recovery", workers=2, with_cluster=False) as cluster:
        for node in ("m1", *WORKERS):
            cluster.start(node, "daemon")
        with reachable(cluster, storage, "127.0.0.1", directory) as repository:
            cluster.swarmpy("restore", "--from-snapshot", *repository, *flags, check=False, seconds=240)
            token = cluster.swarmpy("join-token", "-q", "worker").stdout.strip()
            for node in WORKERS:
                cluster.swarmpy("join", "--token", token, cluster.lab.node("m1").address, node=node)
            for node in WORKERS:
                cluster.wait_running(f"on-{node}", 1, seconds=180)
            assert {node: shell(cluster, node, DESCRIBE) for node in WORKERS} == expected


def check_new_snapshot(cluster, storage, directory):
    """Only the manager can reach the storage, and plain restic restores what a worker has stored."""
    with reachable(cluster, storage, "127.0.0.1", directory) as repository:
        configured = cluster.swarmpy("snapshot", "configure", "--repo", *repository, seconds=200)
        assert "works from m1, w1, w2" in configured.stdout
        shell(cluster, "w1", "head -c 20000000 /dev/urandom >/data/file")
        cluster.swarmpy("snapshot", "create", seconds=240)
    volume, out = latest_volumes(storage)["w1"], directory / "out"
    restic(storage, "restore", volume["restic_id"], "--target", out, directory=volume["directory"])
    digest = subprocess.check_output(["sha256sum", out / "_data/file"], text=True).split()[0]
    assert shell(cluster, "w1", DESCRIBE).startswith(digest)


def test_from_snapshots_of_0_3_beside_new_ones(storage, tmp_path):
    with new_lab("original", workers=2, with_cluster=False) as cluster:
        release.form(cluster.lab, release.check_out(cluster.lab.folder / "release", "0.3.0"))
        expected = start_services(cluster)
        with reachable(cluster, storage, cluster.lab.node("m1").address, tmp_path) as repository:
            cluster.swarmpy("snapshot", "configure", "--schedule=none", "--repo", *repository, seconds=200)
            cluster.swarmpy("snapshot", "create", seconds=240)
            started = json.loads(restic(storage, "dump", "--tag=manifest", "latest", "/manifest.json"))
            release.upgrade_at_once(cluster)
            for node in WORKERS:
                wait_until(
                    lambda n=node: not cluster.swarmpy("exec", f"on-{n}", "true", check=False).returncode,
                    60,
                    "it answers",
                )
                shell(cluster, node, "echo later >/data/file")
            cluster.swarmpy("snapshot", "create", seconds=240)
            assert [bool(volume["directory"]) for volume in latest_volumes(storage).values()] == [True, True]
        check_new_snapshot(cluster, storage, tmp_path)
    recover(storage, tmp_path, expected, f"--at={started['started_at'] // 10**9}")
