"""The deployer of one stack, who works over TLS from the lab's client."""

from pathlib import Path

import yaml

from tests.e2e.cluster import Cluster
from tests.e2e.outsider import Outsider


class Deployer:
    def __init__(self, cluster: Cluster, folder: Path, stack: str, *grants: str) -> None:
        self.cluster, self.folder, self.stack = cluster, folder / "project", stack
        self.folder.mkdir()
        cluster.swarmpy("swarm", "update", "--api-port", "2376")
        create = ("user", "create", stack, "--role=deployer", f"--stack={stack}")
        token = cluster.swarmpy(*create).stdout.strip()
        if grants:
            cluster.swarmpy("grant", "add", stack, *grants)
        self._client = Outsider(cluster, folder, token, "m1")
        # Builds need an Engine, which the client lacks.
        self._client.variables |= cluster.variables | {"DOCKER_HOST": cluster.socket("m1", "ENGINE_HOST")}

    def run(self, *words: str, code: int = 0) -> str:
        """Return what a command has printed."""
        done = self._client.swarmpy(*words, code=code)
        print(f"$ {' '.join(words)}\n{done.stdout}{done.stderr}")
        return done.stdout + done.stderr

    def deploy(self, services: dict, volumes: dict | None = None, *flags: str, code: int = 0) -> str:
        file = self.folder / "compose.yaml"
        file.write_text(yaml.safe_dump({"services": services, "volumes": volumes or {}}))
        builds = ["--build"] if any("build" in service for service in services.values()) else []
        return self.run(
            "stack", "deploy", "--detach=false", "-c", str(file), *builds, *flags, self.stack, code=code
        )

    def shell(self, target: str, script: str) -> str:
        """Run a script in a task, as the admin."""
        return self.cluster.swarmpy("exec", f"{self.stack}_{target}", "sh", "-c", script).stdout.strip()

    def task_ids(self, service: str) -> set[str]:
        return {task["ID"] for task in self.cluster.tasks(f"{self.stack}_{service}")}


def is_on(cluster: Cluster, service: str, node: str) -> bool:
    """Return whether the service's only task runs on the node."""
    return cluster.wait_running(service, 1, seconds=90)[0]["Node"] == node
