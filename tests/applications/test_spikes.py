"""Each kind of site survives a spike by the printed command. `pytest -s` shows its figures beside nginx's."""

import pytest

from tests.applications import base_images, spike
from tests.e2e.cluster import Cluster

pytestmark = [
    pytest.mark.lab,
    pytest.mark.alone,
    pytest.mark.full,
    pytest.mark.applications,
    pytest.mark.timeout(1200),
]
NGINX_PORT = 8088
KINDS = (
    ("sync", False, 1),
    ("sync", True, 3),
    ("threads", False, 3),
    ("threads", True, 1),
    ("fpm", False, 1),
    ("fpm", True, 3),
)
"""The server, whether it has a health check, and the number of entry nodes. Every pair of values occurs."""


def start_behind_nginx(cluster: Cluster) -> spike.Site:
    """Start the same gunicorn without a route, behind an nginx with a published port."""
    cluster.swarmpy("network", "create", "-d", "overlay", "behind")
    base, command = spike.SERVERS["sync"]
    flags = ("--network", "behind", "--replicas", str(spike.REPLICAS))
    cluster.create("gunicorn", *flags, image=spike.image_of(base), command=command)
    cluster.wait_running("gunicorn", spike.REPLICAS, seconds=120)
    script = 'printf %s "$0" >/n; exec nginx -c /n -g "daemon off;"'
    command = ("sh", "-c", script, spike.nginx_conf("proxy_pass http://gunicorn;"))
    flags = ("--network", "behind", "-p", f"{NGINX_PORT}:80")
    cluster.create("nginx", *flags, image=spike.image_of(base_images.PHP), command=command)
    cluster.wait_running("nginx", 1, seconds=120)
    return spike.Site("nginx", False, 1, NGINX_PORT)


def test_the_printed_command_cures_a_spike(three_nodes: Cluster) -> None:
    sites = [spike.Site(*kind) for kind in KINDS]
    spike.start(three_nodes, sites)
    nginx = start_behind_nginx(three_nodes)
    try:
        assert spike.play(three_nodes, sites, [nginx]) == []
    finally:
        print(three_nodes.swarmpy("status", check=False).stdout)
        for site in (*sites, nginx):
            print(site.name, {name: round(value, 1) for name, value in site.figures.items()}, site.command)
