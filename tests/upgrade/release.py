"""Version 0.1.0 from the repository's history, and the state directory that it wrote for the tests.

`python -m tests.upgrade.release` (as root) writes that archive again. Its keys belong to a lab that is gone.
"""

from __future__ import annotations

import io
import subprocess
import tarfile
from pathlib import Path

from swarmpy.lab import cluster as lab_cluster
from swarmpy.lab.layout import Lab
from tests.bench_lab import temporary_lab
from tests.e2e.cluster import Cluster

COMMIT = "29c705f"
STATE = Path(__file__).with_name("state-0.1.0.tar.gz")


def check_out(directory: Path) -> tuple[str, ...]:
    """Unpack the release, and return the command prefix that makes a daemon run it."""
    root = Path(__file__).parents[2]
    archive = subprocess.run(["git", "archive", COMMIT, "swarmpy"], cwd=root, check=True, capture_output=True)
    directory.mkdir(exist_ok=True)
    subprocess.run(["tar", "-x", "-C", directory], input=archive.stdout, check=True)
    return ("env", "-C", str(directory), f"PYTHONPATH={directory}")


def form(lab: Lab, release: tuple[str, ...]) -> Cluster:
    """Form a cluster of that release on a lab that has none."""
    lab_cluster.bootstrap(lab, print, wrapper=release)
    return Cluster(lab)


def main() -> None:
    with temporary_lab("release", managers=1, workers=0, with_cluster=False) as lab:
        release = check_out(lab.folder / "release")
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
        cluster.kill("m1", "daemon")
        home, data = lab.node_dir(lab.node("m1")) / "swarmpy", io.BytesIO()
        with tarfile.open(fileobj=data, mode="w:gz") as archive:
            for path in sorted(item for item in home.rglob("*") if item.is_file()):
                archive.add(path, str(path.relative_to(home)))
        STATE.write_bytes(data.getvalue())


if __name__ == "__main__":
    main()
