"""Stacks that rely on the defaults of 0.8.0: for the Docker socket, a schedule's zone, env files and dotfiles.

`python -m tests.upgrade.earlier_defaults` (as root) lets that release write their cluster's backup again.
"""

from pathlib import Path

from tests.bench_lab import temporary_lab
from tests.e2e.cluster import WEB_1, Cluster
from tests.upgrade import release

VERSION = "0.8.0"
BACKUP = release.HERE / f"defaults-{VERSION}.backup"
COMPOSE = """
version: "3.9"
services:
  watch:
    image: {image}
    stop_signal: SIGKILL
    env_file: app.env
    environment: {{REVISION: "{revision}"}}
    volumes: ["/var/run/docker.sock:/api:ro"]
    deploy:
      labels: {{io.swarmpy.routes: "{stack}.test,tls=off,port=80"}}
      update_config: {{monitor: 1s}}
  yearly:
    image: {image}
    environment: {{TZ: Asia/Tokyo, REVISION: "{revision}"}}
    deploy: {{mode: replicated-job, labels: {{io.swarmpy.schedule: "0 3 1 7 *"}}}}
"""


def files(stack: str, revision: int = 2) -> dict[str, str]:
    text = COMPOSE.format(image=WEB_1, stack=stack, revision=revision)
    return {"compose.yaml": text, "app.env": 'PASSWORD="quoted"\n'}


def deployment(folder: Path, stack: str, revision: int = 2) -> tuple[str, ...]:
    """Write the stack's files, and return the arguments with which either CLI deploys them."""
    for name, text in files(stack, revision).items():
        (folder / name).write_text(text)
    return "stack", "deploy", "--resolve-image=never", "-c", str(folder / "compose.yaml"), stack


def deploy(cluster: Cluster) -> None:
    """Deploy two revisions of `ours` with swarmpy's CLI, and `theirs` with Docker's."""
    for revision in (1, 2):
        cluster.swarmpy(*deployment(cluster.lab.folder, "ours", revision), seconds=120)
    cluster.docker(*deployment(cluster.lab.folder, "theirs"))
    cluster.wait_running("theirs_watch", 1)


def main() -> None:
    with temporary_lab("defaults", managers=1, workers=0, with_cluster=False) as lab:
        older = release.check_out(lab.folder / "release", VERSION)
        release.form(lab, older)
        cluster = Cluster(lab, older)
        deploy(cluster)
        cluster.swarmpy("backup", "--passphrase-file", "-", str(BACKUP), stdin=release.passphrase(VERSION))


if __name__ == "__main__":
    main()
