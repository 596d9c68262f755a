"""The released versions from the repository's history, and the files that they wrote for the tests.

`python -m tests.upgrade.release VERSION` (as root) writes that version's files again. Their keys belong to a lab that is gone.
"""

from __future__ import annotations

import io
import subprocess
import sys
import tarfile
from pathlib import Path

from swarmpy.lab import cluster as lab_cluster
from swarmpy.lab.layout import Lab
from tests.bench_lab import temporary_lab
from tests.e2e.cluster import Cluster

COMMITS = {"0.1.0": "29c705f", "0.2.0": "b7f796c", "0.3.0": "cf81b21"}
STATES = {version: Path(__file__).with_name(f"state-{version}.tar.gz") for version in ("0.1.0", "0.2.0")}
BACKUP, PASSPHRASE = Path(__file__).with_name("cluster-0.2.0.backup"), "written by 0.2.0"


def check_out(directory: Path, version: str) -> tuple[str, ...]:
    """Unpack the release, and return the command prefix that makes a daemon run it."""
    root = Path(__file__).parents[2]
    archive = subprocess.run(
        ["git", "archive", COMMITS[version], "swarmpy"], cwd=root, check=True, capture_output=True
    )
    directory.mkdir(exist_ok=True)
    subprocess.run(["tar", "-x", "-C", directory], input=archive.stdout, check=True)
    return ("env", "-C", str(directory), f"PYTHONPATH={directory}")


def form(lab: Lab, release: tuple[str, ...]) -> Cluster:
    """Form a cluster of that release on a lab that has none."""
    lab_cluster.bootstrap(lab, print, wrapper=release)
    return Cluster(lab)


def use_features_of_0_2(cluster: Cluster) -> None:
    """Create `db`, with a secret, a config, a volume and a pushed image; a finished job; and a scheduled one."""
    context = cluster.lab.folder / "image"
    context.mkdir()
    (context / "Dockerfile").write_text("FROM sleeper\nENV BUILT=1\n")
    cluster.docker("build", "-q", "-t", "pushed:1", str(context))
    cluster.swarmpy("image", "push", "pushed:1")
    cluster.swarmpy("secret", "create", "password", "-", stdin="first")
    cluster.swarmpy("secret", "update", "password", "-", stdin="second")
    cluster.swarmpy("config", "create", "settings", "-", stdin="a=1")
    files = ("--secret", "password", "--config", "settings", "--mount", "source=data,target=/data")
    cluster.create("db", *files, "--volume-affinity", "required", image="pushed:1")
    job = ("service", "create", "-q", "--mode", "replicated-job", "--name")
    cluster.swarmpy(*job, "migrate", "registry:5000/busybox", "true")
    cluster.swarmpy(*job, "yearly", "-d", "--schedule", "@yearly", "registry:5000/busybox", "true")
    cluster.wait_running("db", 1)
    cluster.swarmpy("exec", "db", "sh", "-c", "echo row >/data/table")


def main(version: str) -> None:
    with temporary_lab("release", managers=1, workers=0, with_cluster=False) as lab:
        release = check_out(lab.folder / "release", version)
        settings = lab.folder / "release/swarmpy/adapters/raft/settings.py"  # so that there is a snapshot too
        settings.write_text(
            settings.read_text().replace("snapshot_entries: int = 10_000", "snapshot_entries: int = 12")
        )
        cluster = form(lab, release)
        cluster.swarmpy("network", "create", "-d", "overlay", "--attachable", "back")
        cluster.create("web", "--replicas", "2", "--network", "back", "-p", "8080:80", "-e", "A=1")
        cluster.create("agent", "--mode", "global")
        cluster.docker("run", "-d", "--name", "standalone", "--network", "back", "registry:5000/sleeper")
        cluster.wait_running("web", 2)
        cluster.swarmpy("service", "update", "-q", "--env-add", "A=2", "web")
        cluster.swarmpy("node", "update", "--label-add", "rack=1", "m1")
        if version == "0.2.0":
            use_features_of_0_2(cluster)
            cluster.swarmpy("backup", "--passphrase-file", "-", str(BACKUP), stdin=PASSPHRASE)
        cluster.kill("m1", "daemon")
        home, data = lab.node_dir(lab.node("m1")) / "swarmpy", io.BytesIO()
        with tarfile.open(fileobj=data, mode="w:gz") as archive:
            for path in sorted(item for item in home.rglob("*") if item.is_file()):
                if not path.is_relative_to(home / "images"):  # its layers hold the host's busybox
                    archive.add(path, str(path.relative_to(home)))
        STATES[version].write_bytes(data.getvalue())


if __name__ == "__main__":
    main(sys.argv[1])
