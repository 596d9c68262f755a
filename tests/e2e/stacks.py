"""Writes and deploys stack files in a lab, and inspects the tasks of their services."""

from pathlib import Path

import yaml

BUSYBOX, SLEEPER = "registry:5000/busybox", "registry:5000/sleeper"
FAST = {"update_config": {"monitor": "1s", "parallelism": 0}}


def write(directory: Path, files: dict[str, str]) -> str:
    for name, text in files.items():
        (directory / name).parent.mkdir(parents=True, exist_ok=True)
        (directory / name).write_text(text)
    return str(directory / "compose.yaml")


def get(cluster, port, path="/", host="whoami.localhost"):
    """Return the body of a response from the routing mesh, or "" on error."""
    url = f"http://{cluster.lab.node('w2').address}:{port}{path}"
    words = ["timeout", "5", "busybox", "wget", "-q", "-O", "-", "--header", f"Host: {host}", url]
    return cluster.exec_on("c1", *words, check=False).stdout


def inside_task(cluster, service, *words):
    """Return the output of a command in the service's first running task."""
    node = cluster.tasks(service)[0]["Node"]
    return cluster.engine("exec", cluster.container_ids(service, node)[0], *words, node=node).stdout


def task_ids(cluster, *services):
    return {row["ID"] for service in services for row in cluster.tasks(service)}


def shell(script, **keys):
    """Return a service that runs `script` and then waits for SIGTERM."""
    command = ["sh", "-c", f"trap 'exit 0' TERM; {script}; sleep 3600 & wait"]
    return {"image": BUSYBOX, "command": command, **keys, "deploy": FAST | keys.get("deploy", {})}


def deploy(cluster, folder, document, *flags, check=True):
    (folder / "compose.yaml").write_text(yaml.safe_dump(document))
    words = ["stack", "deploy", "-c", str(folder / "compose.yaml"), *flags, "s"]
    return cluster.swarmpy(*words, check=check, seconds=120)


def nodes_of(cluster, service):
    return {row["Node"] for row in cluster.tasks(service)}
