"""Helpers for end-to-end tests: commands against a real cluster, and waits with deadlines."""

import json
import os
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from urllib.parse import quote

from swarmpy.lab import engine_client, engines, nodes
from swarmpy.lab import lab as labs
from swarmpy.lab.layout import Lab
from swarmpy.lab.processes import poll_delay, timeout_scale

WEB_1, WEB_2 = "registry:5000/web:1", "registry:5000/web:2"
CommandResult = subprocess.CompletedProcess[str]


class Cluster:
    """A lab cluster, accessed as a user would. `wrapper` is prepended to the swarmpy CLI's command line."""

    def __init__(self, lab: Lab, wrapper: tuple[str, ...] = ()) -> None:
        self.lab = lab
        self.cli = (*wrapper, sys.executable, "-m", "swarmpy")
        self.managers = [node.name for node in lab.members if node.role == "manager"]
        self.workers = [node.name for node in lab.members if node.role == "worker"]
        self.destructive = True
        """Whether the current test may kill nodes."""

    # -------------------------------------------------- commands

    @property
    def variables(self) -> dict[str, str]:
        """The environment variables that select the docker CLI and the plugins of the lab's Engine."""
        return engines.variables(self.lab)

    def swarmpy(
        self, *args: str, node: str = "m1", check: bool = True, seconds: float = 45, stdin: str = ""
    ) -> CommandResult:
        """Run the swarmpy CLI against a node's daemon."""
        env = self._environment(SWARMPY_HOST=self.socket(node, "SWARMPY_HOST"))
        return _run([*self.cli, *args], env, check, seconds, stdin)

    def docker(
        self, *args: str, node: str = "m1", check: bool = True, seconds: float = 45, stdin: str = ""
    ) -> CommandResult:
        """Run the docker CLI against a node's swarmpy daemon."""
        env = self._environment(DOCKER_HOST=self.socket(node, "SWARMPY_HOST"))
        return _run(["docker", *args], env, check, seconds, stdin)

    def engine(self, *args: str, node: str, check: bool = True, seconds: float = 45) -> CommandResult:
        """Run the docker CLI directly against a node's Engine."""
        env = self._environment(DOCKER_HOST=self.socket(node, "ENGINE_HOST"))
        return _run(["docker", *args], env, check, seconds)

    def exec_on(self, node: str, *args: str, check: bool = True, seconds: float = 45) -> CommandResult:
        """Run a program on a node."""
        command = labs.node_command(self.lab, self.lab.node(node), args)
        return _run(command, nodes.environment(self.lab), check, seconds)

    def _environment(self, **host: str) -> dict[str, str]:
        inherited = {k: v for k, v in os.environ.items() if not k.startswith(("SWARMPY_HOST", "DOCKER_"))}
        return inherited | self.variables | host

    def socket(self, node: str, variable: str) -> str:
        return labs.shell_exports(self.lab, self.lab.node(node))[variable]

    def kill(self, node: str, component: str) -> None:
        assert self.destructive, "other tests share this cluster: mark the test `destructive`"
        labs.kill(self.lab, self.lab.node(node), component)

    def start(self, node: str, component: str) -> None:
        labs.start(self.lab, self.lab.node(node), component)

    @contextmanager
    def cut_off(self, node: str) -> Iterator[None]:
        """Partition a node from the other managers and workers. The external client still reaches it."""
        assert self.destructive, "other tests share this cluster: mark the test `destructive`"
        labs.partition(self.lab, [node], [], one_way=False)
        try:
            yield
        finally:
            labs.heal(self.lab)

    def create(self, name: str, *args: str, image: str = WEB_1, command: tuple[str, ...] = ()) -> None:
        """Create a service without waiting for it."""
        flags = ["-d", "--name", name, "--restart-delay", "1s", *args]
        self.swarmpy("service", "create", *flags, image, *command)

    @contextmanager
    def long_heartbeat_period(self) -> Iterator[None]:
        """Within the block, a node can be unresponsive for most of a minute before it is marked down."""
        self.swarmpy("swarm", "update", "--dispatcher-heartbeat", "60s")
        try:
            yield
        finally:
            self.start_all()  # a failure may have left no manager running
            args = ["swarm", "update", "--dispatcher-heartbeat", "5s"]
            wait_until(
                lambda: self.swarmpy(*args, check=False).returncode == 0, 45, "the heartbeat is as usual"
            )

    @contextmanager
    def without_program(self, node: str, program: str) -> Iterator[None]:
        """Within the block, a system program is not executable in the node's mount namespace."""
        self.exec_on(node, "mount", "--bind", "/dev/null", f"/usr/bin/{program}")
        try:
            yield
        finally:
            self.exec_on(node, "umount", f"/usr/bin/{program}")

    # -------------------------------------------------- queries

    def nodes(self, via: str = "m1") -> dict[str, dict[str, str]]:
        """Return the rows of `node ls` by hostname."""
        rows = self.swarmpy("node", "ls", "--format", "json", node=via).stdout.splitlines()
        return {row["Hostname"]: row for row in map(json.loads, rows)}

    def leader(self, via: str = "m1") -> str:
        return next(name for name, row in self.nodes(via).items() if row["ManagerStatus"] == "Leader")

    def tasks(self, service: str, *, via: str = "m1", state: str = "Running") -> list[dict[str, str]]:
        """Return the rows of `service ps` for tasks in `state` whose desired state is running."""
        args = ["--no-trunc", "--filter", "desired-state=running", "--format", "json"]
        rows = self.swarmpy("service", "ps", service, *args, node=via).stdout.splitlines()
        return [row for row in map(json.loads, rows) if row["CurrentState"].startswith(state)]

    def stopping_count(self, service: str) -> int:
        """Return the number of the service's containers that are running but should not be."""
        args = ["--filter", "desired-state=shutdown", "--format", "{{.CurrentState}}"]
        rows = self.swarmpy("service", "ps", service, *args).stdout.splitlines()
        return sum(row.startswith("Running") for row in rows)

    def containers(self, service: str, node: str) -> dict[str, str]:
        """Return the start times of the service's running containers on a node, by ID.

        Fails if one is removed meanwhile; use `container_ids` to wait for that.
        """
        ids = self.container_ids(service, node)
        args = ["inspect", "--format", "{{.Id}} {{.State.StartedAt}}", *ids]
        lines = self.engine(*args, node=node).stdout.splitlines() if ids else []
        return {line.split()[0]: line.split()[1] for line in lines}

    def container_ids(self, service: str, node: str) -> list[str]:
        """Return the IDs of the service's running containers on a node. Safe while they exit."""
        label = f"label=com.docker.swarm.service.name={service}"
        return self.engine("ps", "-q", "--no-trunc", "--filter", label, node=node).stdout.split()

    def wait_running(
        self, service: str, count: int, *, via: str = "m1", seconds: float = 30
    ) -> list[dict[str, str]]:
        """Wait until exactly `count` tasks of the service are running, and return them."""
        wait_until(lambda: len(self.tasks(service, via=via)) == count, seconds, f"{count} run of {service}")
        return self.tasks(service, via=via)

    # -------------------------------------------------- cleanup

    def reset(self) -> None:
        """Restore all nodes to Ready, active and their initial roles, and remove all services and their
        containers, so that the next test can reuse names.
        """
        labs.heal(self.lab)
        self.start_all()
        wait_until(self._is_healthy, 45, "all nodes are Ready again")
        names = self.swarmpy("service", "ls", "--format", "{{.Name}}").stdout.split()
        if names:
            self.swarmpy("service", "rm", *names)
        for name, row in self.nodes().items():
            if row["Availability"] != "Active":
                self.swarmpy("node", "update", "--availability", "active", name)
        for name in self.managers + self.workers:
            wait_until(
                lambda on=name: not self._has_task_containers(on), 60, f"{name} has no task's container"
            )

    def _has_task_containers(self, node: str) -> bool:
        """Stopped ones count: the agent must remove them too."""
        filters = quote(json.dumps({"label": ["com.docker.swarm.service.name"]}))
        engine = nodes.engine_socket(self.lab, self.lab.node(node))
        status, body = engine_client.request(engine, "GET", f"/containers/json?all=1&filters={filters}")
        assert status == 200, body
        return bool(json.loads(body))

    def clean_up(self) -> None:
        """`reset`, and remove all pushed images and all overlay networks except `ingress`."""

        def has_images() -> bool:
            return bool(self.swarmpy("image", "ls", "--format", "{{.ID}}").stdout)

        self.reset()
        if has_images():
            wait_until(
                lambda: not self.swarmpy("image", "prune", check=False).returncode and not has_images(),
                30,
                "the images are pruned",
            )
        listed = self.swarmpy("network", "ls", "--filter", "driver=overlay", "--format", "{{.Name}}")
        for name in set(listed.stdout.split()) - {"ingress"}:
            self.remove_network(name)

    def remove_network(self, name: str) -> None:
        wait_until(
            lambda: not self.docker("network", "rm", name, check=False).returncode, 30, f"{name} is removed"
        )

    def start_all(self) -> None:
        """Start every lab component that is not running."""
        for row in labs.status(self.lab):
            if row["state"] == "down":
                self.start(row["node"], "node")
                continue
            for component in ("engine", "daemon"):
                if row[component] == "down":
                    self.start(row["node"], component)

    def _is_healthy(self) -> bool:
        result = self.swarmpy("node", "ls", "--format", "json", check=False)
        rows = [json.loads(line) for line in result.stdout.splitlines()]
        managers = sorted(row["Hostname"] for row in rows if row["ManagerStatus"] in ("Leader", "Reachable"))
        ready = sorted(row["Hostname"] for row in rows if row["Status"] == "Ready")
        return ready == sorted(self.managers + self.workers) and managers == sorted(self.managers)


def _run(
    command: list[str], env: dict[str, str], check: bool, seconds: float, stdin: str = ""
) -> CommandResult:
    result = subprocess.run(
        command,
        check=False,
        capture_output=True,
        text=True,
        env=env,
        timeout=seconds * timeout_scale(),
        input=stdin,
    )
    if check:
        assert result.returncode == 0, f"{command} -> {result.returncode}: {result.stdout}{result.stderr}"
    return result


def wait_until(condition: Callable[[], object], seconds: float, description: str) -> float:
    """Wait for `condition` and return the seconds taken. The deadline is scaled by `timeout_scale`.

    Most conditions start a CLI, so a long wait polls less often.
    """
    started = polled_at = time.monotonic()
    limit = 0.0
    while not condition():
        limit = max(limit, seconds * timeout_scale())  # the host may slow down meanwhile
        assert time.monotonic() - started < limit, f"not within {limit:g} s: {description}"
        interval = min(0.05 + (time.monotonic() - started) / 20, 0.5)
        time.sleep(poll_delay(interval, polled_at))
        polled_at = time.monotonic()
    return time.monotonic() - started
