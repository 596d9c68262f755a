"""`stack deploy --build` with buildx, beside Docker Compose, and images with several platforms."""

import json
from pathlib import Path

import pytest

from tests.e2e.cluster import Cluster
from tests.e2e.images import listed, loaded, read_file
from tests.e2e.stacks import write

pytestmark = [pytest.mark.lab, pytest.mark.debian13, pytest.mark.full]

PLATFORMS = """
services:
  app:
    image: app
    build: {context: ., platforms: [linux/arm64, linux/amd64]}
    deploy: {mode: global, update_config: {parallelism: 0, monitor: 1ms}}
"""
CROSS_DOCKERFILE = """
FROM --platform=$BUILDPLATFORM sleeper AS build
ARG TARGETARCH
RUN echo -n $TARGETARCH > /version
FROM scratch
COPY --from=build /bin /bin
COPY --from=build /version /
CMD ["sleep", "1000"]
"""
PROJECT = {
    "compose.yaml": """
services:
  app:
    build:
      context: .
      args: {WORD: "a b"}
      labels: {team: a}
      extra_hosts: [db=192.0.2.1]
      ulimits: {nofile: 99}
      secrets: [key]
      tags: [alias]
    deploy: {replicas: 0}
  other: {image: alias, deploy: {replicas: 0}}
  plain: {build: {dockerfile: plain.Dockerfile}, deploy: {replicas: 0}}
secrets: {key: {file: secrets/a.key}}
""",
    "Dockerfile": """
FROM sleeper
ARG WORD
RUN --mount=type=secret,id=key mkdir /out && (echo $WORD; ulimit -n; grep ^192 /etc/hosts; cat /run/secrets/key) > /out/facts
""",
    "plain.Dockerfile": """
FROM sleeper AS unused
RUN false
FROM sleeper
USER 1000
WORKDIR /out
COPY package*.json .
COPY . context
RUN touch facts
""",
    ".dockerignore": "**/secrets\n!secrets/README.md\n**.env\n**/log\n",
    **dict.fromkeys(("package.json", "package-lock.json", "prod.env", "src/Log/a"), "{}"),
    **dict.fromkeys(("secrets/a.key", "secrets/README.md"), "text"),
}


def test_images_equal_those_of_compose(debian13_cluster: Cluster, tmp_path: Path) -> None:
    cluster, file = debian13_cluster, write(tmp_path, PROJECT)

    def content(image: str) -> str:
        script = "cat /out/facts; find /out | sort | xargs stat -c '%n %u %a %F'"
        return cluster.engine("run", "--rm", "--network=none", image, "sh", "-c", script, node="m1").stdout

    cluster.swarmpy("stack", "deploy", "--build", "-d", "-c", file, "ours", seconds=180)
    assert {row["Name"] for row in listed(cluster).values()} == {
        "alias:latest, ours-app:latest",
        "ours-plain:latest",
    }
    cluster.engine("compose", "-f", file, "-p", "theirs", "build", "--no-cache", node="m1")
    for service in ("app", "plain"):
        assert "/out/facts" in content(f"ours-{service}") == content(f"theirs-{service}")
    cluster.swarmpy("stack", "rm", "ours")


def test_one_name_serves_several_platforms(debian13_cluster: Cluster, tmp_path: Path) -> None:
    cluster = debian13_cluster
    file = write(tmp_path, {"compose.yaml": PLATFORMS, "Dockerfile": CROSS_DOCKERFILE})
    deploy = ("stack", "deploy", "--build", "-c", file, "s")
    cluster.swarmpy(*deploy, seconds=180)
    assert read_file(cluster, "s_app", "w1") == "amd64"
    (row,) = listed(cluster).values()
    assert (row["Platforms"], row["Copies"], row["Users"]) == ("linux/amd64, linux/arm64", "1", "s_app")
    assert len(loaded(cluster, "w1")) == 1
    assert "Stack s is up to date" in cluster.swarmpy(*deploy, "-d", seconds=180).stdout

    absent = cluster.swarmpy("image", "push", "--platform", "linux/arm/v7", "app", check=False)
    assert "has app:latest for linux/amd64, not for linux/arm" in absent.stderr
    cluster.engine("build", "--platform", "linux/arm/v7", "-t", "app", str(tmp_path), node="m1")
    assert "keeps its earlier image for linux/amd64, linux/arm64" in (
        cluster.swarmpy("image", "push", "--platform", "linux/arm/v7", "app").stderr
    )
    cluster.docker("service", "create", "-d", "--name", "all", "--replicas", "0", "app")
    (service,) = json.loads(cluster.swarmpy("service", "inspect", "all").stdout)
    placed = [one["Architecture"] for one in service["Spec"]["TaskTemplate"]["Placement"]["Platforms"]]
    assert placed == ["amd64", "armhf", "arm64"]

    assert "no longer has an image for linux/amd64" in cluster.swarmpy("image", "push", "app").stderr
    assert "unsupported platform on 3 nodes" in cluster.docker("service", "create", "-d", "app").stderr
