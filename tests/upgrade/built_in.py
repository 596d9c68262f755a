"""What a release stores about a stack's data with default settings: the built-in repository, and its cluster's backup.

`python -m tests.upgrade.built_in VERSION` (as root) writes the archive again.
"""

import sys

from swarmpy.lab import lab as labs
from swarmpy.lab.layout import REGISTRY
from tests.bench_lab import temporary_lab
from tests.e2e.cluster import WEB_1, WEB_2, Cluster
from tests.features.git.lab_site import Site
from tests.features.git.server import Project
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
LEDGER = f"""
x-fast: &fast {{image: "{WEB_1}", stop_signal: KILL, deploy: {{update_config: {{monitor: 1s}}}}}}
services:
  web: {{<<: *fast, post_start: [{{command: "true"}}]}}
  worker: *fast
  db:
    <<: *fast
    environment: {{POSTGRES_PASSWORD: %s}}
    volumes: ["rows:/var/lib/postgresql/data"]
  report:
    image: registry:5000/busybox
    command: ["true"]
    environment: {{TZ: Asia/Tokyo}}
    deploy: {{mode: replicated-job, labels: {{io.swarmpy.schedule: "@yearly"}}}}
volumes: {{rows: {{}}}}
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


def use_features_of_0_9(cluster: Cluster) -> None:
    """Deploy `ledger`, with a hook, a schedule in a time zone, a changed database password and each kind of
    setting. Add its clone `staging`, a session of the dashboard, and `tagged`, which follows tags.
    """
    route = "--route=web=ledger.test,tls=off,dotfiles=true,deny=192.0.2.7"
    cluster.swarmpy("stack", "deploy", "-c", "-", route, "ledger", stdin=LEDGER % "first", seconds=120)
    cluster.swarmpy("exec", "ledger_db", "sh", "-c", "echo row >/var/lib/postgresql/data/table")
    cluster.swarmpy("stack", "deploy", "-c", "-", "ledger", stdin=LEDGER % "second", seconds=120)
    cluster.swarmpy("service", "scale", "ledger_worker=0")
    cluster.swarmpy("service", "update", "-d", "--schedule-suspend", "true", "ledger_report")
    cluster.swarmpy("stack", "clone", "--route=web=staging.test,tls=off", "ledger", "staging", seconds=200)
    release.sign_in(cluster)

    lab, server = cluster.lab, cluster.lab.node(REGISTRY)
    project = Project(lab.folder / "git")
    project.push("First", {"compose.yaml": f"services: {{web: {{image: '{WEB_1}'}}}}"})
    project.git("push", "-q", str(project.origin), "HEAD:refs/tags/v1.0")
    with project.served(server.address, 22, labs.node_command(lab, server, [])) as url:
        Site(cluster, project, url, project.folder / "messages").follow("tagged", "--branch=v*")


def hold_a_copy(cluster: Cluster) -> None:
    """Give `drafts` a checkpoint. No snapshot stores its volume, so the node goes on holding the copy."""
    cluster.swarmpy("snapshot", "configure", "--exclude", "drafts", seconds=200)
    command = ("sh", "-c", "echo $VERSION >>/data/versions; exec serve")
    flags = ("--mount=source=drafts,target=/data", "--checkpoint=true", "--stop-signal=KILL")
    cluster.create("drafts", "--route=drafts.test,tls=off", *flags, command=command)
    cluster.wait_running("drafts", 1)
    cluster.swarmpy("service", "update", "-q", "--image", WEB_2, "drafts", seconds=120)


def main(version: str) -> None:
    with temporary_lab("release", managers=1, workers=0, with_cluster=False) as lab:
        older = release.check_out(lab.folder / "release", version)
        release.form(lab, older)
        cluster = Cluster(lab, older)
        use_features_of_0_8(cluster)
        if version in release.since("0.9.0"):
            use_features_of_0_9(cluster)
            hold_a_copy(cluster)
        backup = lab.folder / "cluster.backup"
        cluster.swarmpy("backup", "--passphrase-file", "-", str(backup), stdin=release.passphrase(version))
        cluster.kill("m1", "daemon")
        home = lab.node_dir(lab.node("m1")) / "swarmpy"
        files = {"cluster.backup": backup, "snapshots": home / "snapshots", "agent": home / "agent"}
        if version in release.since("0.9.0"):
            files["drafts"] = lab.node_dir(lab.node("m1")) / "docker/volumes/drafts"
        release.BUILT_IN[version].write_bytes(release.pack(files))


if __name__ == "__main__":
    main(sys.argv[1])
