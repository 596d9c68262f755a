"""A Traefik image for the lab, from the program that `tools/setup.sh` installs."""

import re
import subprocess

from tests.e2e.cluster import Cluster
from tests.plugins.prerequisites import TRAEFIK

IMAGE = "localhost/traefik:test"


def import_traefik(cluster: Cluster, node: str) -> str:
    """Load the image into the node's Engine, and return its name."""
    loader = re.findall(r"^\s/(\S+)", subprocess.check_output(["ldd", "/bin/sh"], text=True), re.MULTILINE)
    archive = ["tar", "-ch", "-C", TRAEFIK.parent, "traefik", "-C", "/", *loader]
    with subprocess.Popen(archive, stdout=subprocess.PIPE) as tar:
        words = ["import", "--change", 'ENTRYPOINT ["/traefik"]', "-", IMAGE]
        subprocess.run(
            ["docker", "-H", cluster.socket(node, "ENGINE_HOST"), *words], stdin=tar.stdout, check=True
        )
    return IMAGE
