"""On real Engines: a stack that follows tags, with a file in Git LFS and a `.dockerignore` of exceptions."""

import time

import pytest

from swarmpy.adapters.linux.netns import run_in_netns
from swarmpy.lab import nodes
from swarmpy.lab.layout import REGISTRY
from tests.e2e.cluster import WEB_1
from tests.features.git.lab_site import Site, shell, site
from tests.features.git.lfs_server import LfsServer

__all__ = ["site"]

pytestmark = [
    pytest.mark.lab,
    pytest.mark.ssh,
    pytest.mark.lfs,
    pytest.mark.full,
    pytest.mark.timeout(900),
    pytest.mark.parametrize("site", [1], indirect=True),
]

FILES = {
    "compose.yaml": "services: {web: {build: ., deploy: {update_config: {monitor: 1ms}}}}",
    "Dockerfile": f"FROM {WEB_1}\nCOPY . /app\n",
    ".dockerignore": "*\n!**/*.py\n!logo.png\n",
    "main.py": "one ",
    "pkg/deep/module.py": "module ",
    "pkg/notes.txt": "ignored ",
}


def test_tags_lfs_and_exceptions(site: Site) -> None:
    project = site.project

    def tag(name: str, text: str) -> str:
        commit = project.push(name, {"main.py": text}, branch="work")
        project.git("tag", "-a", "-m", name, name)
        project.git("push", "-q", str(project.origin), f"refs/tags/{name}")
        return commit

    def content(service: str) -> str:
        return shell(site, service, "find /app -type f | sort | xargs cat")

    server = site.cluster.lab.node(REGISTRY)
    namespace = f"/proc/{nodes.require_running(site.cluster.lab, server).pid}/ns/net"
    with run_in_netns(namespace, LfsServer, server.address).serving() as lfs:
        project.lfs_login.write_text(lfs.login())
        first = project.push("First", FILES | {"logo.png": lfs.store(b"logo ")})
        released = tag("v1.9.0", "nine ")
        site.follow("shop", "--branch", "v*")
        site.ended("shop", released, "succeeded")
        assert content("shop_web") == "logo nine module "

        newer = tag("v1.10.0", "ten ")
        tag("v2.0.0-rc.1", "candidate ")
        site.ended("shop", newer, "succeeded")
        project.git("push", "-q", str(project.origin), ":refs/tags/v1.10.0")
        time.sleep(12)
        assert (len(site.rows("stack", "builds", "shop")), content("shop_web")) == (2, "logo ten module ")

        site.run("stack", "follow", "--branch", "main", "shop")
        site.ended("shop", first, "succeeded")
        tag("main", "a tag ")
        time.sleep(12)
        assert (len(site.rows("stack", "builds", "shop")), content("shop_web")) == (3, "logo one module ")

    assert site.cluster.docker("buildx", "version", check=False).returncode, "the classic builder is meant"
    (project.work / "logo.png").unlink()
    site.run("stack", "deploy", "--detach=false", "--build", "-c", str(project.work / "compose.yaml"), "own")
    assert content("own_web") == "a tag module "
