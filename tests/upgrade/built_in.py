"""What a release stores about a stack's data with default settings: the built-in repository, and its cluster's backup.

`python -m tests.upgrade.built_in VERSION` (as root) writes the archive again.
"""

import sys

from tests.bench_lab import temporary_lab
from tests.e2e.cluster import WEB_1, Cluster
from tests.upgrade import release

PHOTOS = """
services:
  web:
    image: registry:5000/photos
    volumes: ["%s:/files", "db:/db"]
    stop_grace_period: 1s
    deploy: {update_config: {monitor: 1s}}
  migrate:
    image: registry:5000/busybox
    command: [sh, -c, "echo %d >/db/schema"]
    volumes: ["db:/db"]
    deploy: {mode: replicated-job}
volumes: {db: {}}
"""


def use_features_of_0_8(cluster: Cluster) -> None:
    """Deploy `photos`, with a named volume, a bind mount and an image's volume. Its second release is rolled back with
    its data, and then it gets a protected route by hand.
    """
    folder = cluster.lab.folder / "photos"
    (folder / "files").mkdir(parents=True)
    (folder / "Dockerfile").write_text(f"FROM {WEB_1}\nVOLUME /albums\n")
    cluster.engine("build", "-q", "-t", "registry:5000/photos", str(folder), node="m1")
    cluster.engine("push", "-q", "registry:5000/photos", node="m1")
    cluster.swarmpy("stack", "deploy", "-c", "-", "photos", stdin=PHOTOS % (folder / "files", 1), seconds=120)
    cluster.swarmpy("exec", "photos_web", "sh", "-c", "for d in albums files db; do echo $d >/$d/file; done")
    cluster.swarmpy("snapshot", "create", seconds=200)
    cluster.swarmpy("stack", "deploy", "-c", "-", "photos", stdin=PHOTOS % (folder / "files", 2), seconds=120)
    cluster.swarmpy("stack", "rollback", "--data", "--to", "1", "photos", seconds=200)
    cluster.swarmpy("snapshot", "create", "--stack", "photos", seconds=200)
    route = "photos.test,tls=off,allow=192.0.2.0/24"
    cluster.swarmpy("service", "update", "-q", "--route-add", route, "photos_web", seconds=120)


def main(version: str) -> None:
    with temporary_lab("release", managers=1, workers=0, with_cluster=False) as lab:
        older = release.check_out(lab.folder / "release", version)
        release.form(lab, older)
        cluster = Cluster(lab, older)
        use_features_of_0_8(cluster)
        backup = lab.folder / "cluster.backup"
        cluster.swarmpy("backup", "--passphrase-file", "-", str(backup), stdin=release.passphrase(version))
        cluster.kill("m1", "daemon")
        home = lab.node_dir(lab.node("m1")) / "swarmpy"
        files = {"cluster.backup": backup, "snapshots": home / "snapshots", "agent": home / "agent"}
        release.BUILT_IN[version].write_bytes(release.pack(files))


if __name__ == "__main__":
    main(sys.argv[1])
