"""The followed stack `blog` and its preview, as 0.4.0 can set them up."""

from collections.abc import Iterator
from contextlib import contextmanager

from swarmpy.lab import lab as labs
from swarmpy.lab.layout import REGISTRY
from tests.e2e.cluster import WEB_1, Cluster
from tests.features.git.lab_site import Site
from tests.features.git.server import Project

BRANCH = "feature/cart"
PREVIEW = "blog-feature-cart-0508d660"
PREVIEW_HOST = "feature-cart.preview.test"
COMPOSE = """
x-fast: &fast {stop_grace_period: 1s, deploy: {update_config: {monitor: 1s}}}
services:
  web:
    <<: *fast
    build: .
    x-routes: [{host: blog.test, tls: "off"}]
  db:
    <<: *fast
    image: registry:5000/sleeper
    environment: {PASSWORD: $PASSWORD}
    volumes: ["posts:/data"]
volumes: {posts: {}}
"""
FILES = {"compose.yaml": COMPOSE, "Dockerfile": f"FROM {WEB_1}\nCOPY page /\n"}


@contextmanager
def blog(cluster: Cluster, *flags: str, files: dict[str, str] = FILES) -> Iterator[Site]:
    """Run a git server, and deploy `blog` and the preview of one branch from it. `flags` are for `stack follow`."""
    lab = cluster.lab
    server = lab.node(REGISTRY)
    project = Project(lab.folder / "git")
    project.push("First", files | {"page": "1"})
    commit = project.push("Cart", {"page": "cart"}, BRANCH)
    for name in ("production", "preview"):
        (project.folder / name).write_text(f"PASSWORD={name}-password\n")
    with project.served(server.address, 22, labs.node_command(lab, server, [])) as url:
        site = Site(cluster, project, url, project.folder / "messages")
        site.run("grant", "add", "blog", "host=blog.test")
        site.follow(
            "blog",
            f"--env-file={project.folder / 'production'}",
            f"--preview-env-file={project.folder / 'preview'}",
            "--previews=feature/*",
            "--preview-domain=preview.test",
            "--build-memory=512m",
            *flags,
        )
        site.ended(PREVIEW, commit, "succeeded")
        yield site
