"""The two places where projects live: a machine with only Docker and Compose, and a swarmpy cluster.

Each is a lab, so a project has the same name, ports and addresses in both. It has the same path too, which only
the first node has, as after a `git clone` there.
"""

import json
import os
import socket
import sys
import threading
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path

import dns.message
import dns.rcode
import dns.rdatatype
import dns.rrset

from swarmpy.lab import cluster, engine_client, layout, network, nodes
from swarmpy.lab import lab as labs
from swarmpy.lab.processes import timeout_scale
from tests import docker_compose, engines
from tests.e2e.private_labs import new_lab
from tests.oracle import images
from tests.oracle.containers import Containers
from tests.oracle.projects import RESOLVER, Project

COMMAND_SECONDS = 180
_WITH_FLAGS = (
    "sh",
    "-c",
    'exec "$@" --allow-privileged --allow-device /dev/zero --allow-device /dev/null',
    "sh",
)


def in_namespace[T](lab: layout.Lab, node: str, work: Callable[[], T]) -> T:
    """Call `work` in a node's network namespace."""

    def enter() -> T:
        with open(f"/proc/{nodes.require_running(lab, lab.node(node)).pid}/ns/net") as namespace:
            os.setns(namespace, os.CLONE_NEWNET)
        return work()

    with ThreadPoolExecutor(1) as thread:
        return thread.submit(enter).result()


class Site:
    """A lab, and what both tools need of it."""

    def __init__(self, lab: layout.Lab, shared: Path) -> None:
        self.lab = lab
        self.containers = Containers(lab)
        self.outputs: dict[str, list[str]] = {}
        """By project: each command, and what it printed."""
        # Debian 13's buildx is too old for this Compose, so both tools use the classic builder.
        self.variables = ["DOCKER_BUILDKIT=0", "DOCKER_HOST=unix:///run/docker.sock"]
        self._first = lab.members[0]
        self._shared = shared
        self._folder = lab.folder / "projects"
        self._folder.mkdir()
        self._run_checked("mount", "--bind", str(self._folder), str(shared))
        boot = lab.node_dir(self._first) / "boot.json"
        settings = json.loads(boot.read_text())
        settings["binds"].append([str(self._folder), str(shared)])
        boot.write_text(json.dumps(settings))

    def command(self, project: Project) -> list[str]:
        """Return the command that deploys a project."""
        raise NotImplementedError

    def deploy(self, project: Project) -> bool:
        """Deploy a project from its folder, and return whether the tool reported success."""
        folder = self._shared / project.name
        command = self.command(project)
        limit = ["timeout", str(COMMAND_SECONDS * timeout_scale())]
        words = [*limit, "env", "-C", str(folder), f"PWD={folder}", *self.variables, *command]
        done = labs.run_on_node(self.lab, self._first.name, words, timeout=2 * COMMAND_SECONDS, text="")
        shown = f"$ {' '.join(command)}\n{done.stdout}{done.stderr}(exit code {done.returncode})"
        self.outputs.setdefault(project.name, []).append(shown)
        return done.returncode == 0

    def write(self, project: Project, files: dict[str, str]) -> None:
        project.write(self._folder / project.name, files)

    def publish(self, version: int) -> None:
        self.inside(layout.REGISTRY, lambda: images.publish(self.lab.registry, version))

    def reboot(self) -> None:
        """Cut the power of all machines, and start them again."""
        for node in self.lab.members:
            labs.kill(self.lab, node, "node")
        with ThreadPoolExecutor() as pool:
            list(pool.map(self.boot, self.lab.members))

    def boot(self, node: layout.Node) -> None:
        labs.start(self.lab, node, "node")

    def answers(self, port: int) -> dict[str, str]:
        """Return what a published port answers on some node, to a client outside and to the node itself."""
        members = self.lab.members
        outside = self.inside(layout.CLIENT, lambda: [_answer(node.address, port) for node in members])
        local = [self.inside(node.name, lambda: _answer("127.0.0.1", port)) for node in members]
        return {f"port {port} from outside": max(outside), f"port {port} on loopback": max(local)}

    def inside[T](self, node: str, work: Callable[[], T]) -> T:
        return in_namespace(self.lab, node, work)

    def _run_checked(self, *command: str) -> None:
        done = labs.run_on_node(self.lab, self._first.name, command)
        assert done.returncode == 0, done.stderr


class ComposeSite(Site):
    def __init__(self, lab: layout.Lab, shared: Path) -> None:
        super().__init__(lab, shared)
        # The Engine's own pools have room for 30 networks.
        file = lab.node_dir(self._first) / "etc/docker/daemon.json"
        pools = {"default-address-pools": [{"base": "172.20.0.0/14", "size": 24}]}
        file.write_text(json.dumps(json.loads(file.read_text()) | pools))
        self.reboot()

    def command(self, project: Project) -> list[str]:
        files = [f"--file={name}" for name in project.selected]
        return [str(docker_compose.PROGRAM), "-p", project.name, *files, "up", "-d", "--build"]

    def pull(self, image: str) -> None:
        engine_client.pull_image(nodes.engine_socket(self.lab, self._first), image)


class SwarmpySite(Site):
    def __init__(self, lab: layout.Lab, shared: Path) -> None:
        super().__init__(lab, shared)
        cluster.bootstrap(lab, print, wrapper=_WITH_FLAGS)
        # A node that is slow because all machines share a few cores must not lose its tasks.
        cluster.run_swarmpy(lab, self._first, "swarm", "update", "--dispatcher-heartbeat", "60s")

    def boot(self, node: layout.Node) -> None:
        super().boot(node)
        nodes.start_daemon(self.lab, node, wrapper=_WITH_FLAGS)

    def disable_snapshots(self) -> None:
        cluster.run_swarmpy(self.lab, self._first, "snapshot", "configure", "--disable")

    def command(self, project: Project) -> list[str]:
        files = [f"--compose-file={name}" for name in project.selected]
        return [sys.executable, "-m", "swarmpy", "stack", "deploy", *files, "--build", project.name]


def _answer(address: str, port: int) -> str:
    with suppress(OSError), socket.create_connection((address, port), 2) as connection:
        return connection.recv(100).decode().strip()
    return ""


@contextmanager
def _resolver(site: Site) -> Iterator[None]:
    """Serve one name on the lab's switch, which is every node's gateway."""
    network.ip(
        nodes.require_running(site.lab, site.lab.node(layout.SWITCH)), f"addr add {RESOLVER}/32 dev lo"
    )
    server = site.inside(layout.SWITCH, lambda: socket.socket(type=socket.SOCK_DGRAM))
    server.bind((RESOLVER, 53))

    def serve() -> None:
        while (received := server.recvfrom(4096))[0]:
            query = dns.message.from_wire(received[0])
            reply = dns.message.make_response(query, recursion_available=True)
            question = query.question[0]
            if question.name.to_text() != "outside.a.test.":
                reply.set_rcode(dns.rcode.NXDOMAIN)
            elif question.rdtype == dns.rdatatype.A:
                reply.answer.append(dns.rrset.from_text(question.name, 1, "IN", "A", "127.0.0.1"))
            with suppress(OSError):  # the node may be rebooting
                server.sendto(reply.to_wire(), received[1])

    thread = threading.Thread(target=serve, daemon=True)
    thread.start()
    try:
        yield
    finally:
        with suppress(OSError):  # it is not connected, but this still ends `recvfrom`
            server.shutdown(socket.SHUT_RDWR)
        thread.join()
        server.close()


@contextmanager
def both(node_count: int, shared: Path) -> Iterator[tuple[ComposeSite, SwarmpySite]]:
    """Create the sites, with version 1 of the images. `shared` is an empty folder for the projects."""
    options = {"with_cluster": False, "engine_dir": engines.CACHE / engines.DEBIAN_13}
    with ExitStack() as stack:
        machine = stack.enter_context(new_lab("compose", workers=0, **options))
        members = stack.enter_context(new_lab("oracle", workers=node_count - 1, **options))
        sites = (ComposeSite(machine.lab, shared), SwarmpySite(members.lab, shared))
        for site in sites:
            stack.callback(site.containers.close)
            stack.enter_context(_resolver(site))
            site.publish(1)
        yield sites
