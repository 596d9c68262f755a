"""The servers that a cluster finds on the internet, played by the host in the cluster's network namespace."""

import json
import ssl
import urllib.request
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from pathlib import Path

from swarmpy.adapters.linux.netns import run_in_netns
from swarmpy.lab.pebble import Pebble
from tests.features.git.server import Project
from tests.replication.cluster import Cluster
from tests.restic_servers import serving

NAME = "outside.test"
ADDRESS = "10.77.0.254"
REGISTRY_PORT = 5000
REGISTRY = f"{NAME}:{REGISTRY_PORT}"


@dataclass(frozen=True)
class Outside:
    ca: Pebble
    """The registry has the same server certificate."""
    site_root: str
    """The root of the certificates that the CA issues."""
    project: Project


@contextmanager
def servers(cluster: Cluster, site_address: str) -> Iterator[Outside]:
    """Run a git server, a registry, and an ACME CA for which every name points to `site_address`."""
    folder = cluster.directory / "outside"
    project = Project(folder / "git")
    ca = Pebble(folder, NAME, ADDRESS, site_address)
    commands = ca.prepare() | {"registry": _registry_command(folder)}
    ports = {"pebble-dns": ca.dns_management_port, "pebble": ca.management_port, "registry": REGISTRY_PORT}
    cluster.ip("link set lo up")
    with ExitStack() as stack:
        stack.enter_context(project.served(ADDRESS, 22, cluster.enter))
        for name, command in commands.items():
            (folder / name).mkdir()
            server = serving(command, folder / name, ADDRESS, ports[name])
            run_in_netns(cluster.namespace, stack.enter_context, server)
        yield Outside(ca, run_in_netns(cluster.namespace, _fetch_root, ca), project)


@contextmanager
def plain_registry(cluster: Cluster) -> Iterator[str]:
    """Run a registry without TLS, which the running nodes' Engines accept, and yield its address."""
    folder = cluster.directory / "registry"
    folder.mkdir()
    address = f"{ADDRESS}:{REGISTRY_PORT}"
    storage = {"filesystem": {"rootdirectory": str(folder / "images")}}
    settings = folder / "registry.yml"
    settings.write_text(json.dumps({"version": 0.1, "storage": storage, "http": {"addr": address}}))
    insecure = json.dumps({"insecure-registries": [address]})
    for node in cluster.running:
        node.run(f"mkdir -p /etc/docker && echo '{insecure}' >/etc/docker/daemon.json")
        node.run("until docker version; do sleep 1; done; kill -HUP $(cat /run/docker.pid)")
    cluster.ip("link set lo up")
    with ExitStack() as stack:
        server = serving(["docker-registry", "serve", str(settings)], folder, ADDRESS, REGISTRY_PORT)
        run_in_netns(cluster.namespace, stack.enter_context, server)
        yield address


def _registry_command(folder: Path) -> list[str]:
    certificate = str(folder / "pebble-server.pem")
    settings = {
        "version": 0.1,
        "storage": {"filesystem": {"rootdirectory": str(folder / "images")}},
        "http": {
            "addr": f"{ADDRESS}:{REGISTRY_PORT}",
            "tls": {"certificate": certificate, "key": certificate},
        },
    }
    (folder / "registry.yml").write_text(json.dumps(settings))
    return ["docker-registry", "serve", str(folder / "registry.yml")]


def _fetch_root(ca: Pebble) -> str:
    context = ssl.create_default_context(cafile=ca.ca_file)
    context.check_hostname = False  # the host cannot resolve the name
    handlers = urllib.request.ProxyHandler({}), urllib.request.HTTPSHandler(context=context)
    with urllib.request.build_opener(*handlers).open(ca.root_url.replace(NAME, ADDRESS)) as reply:
        return reply.read().decode()
