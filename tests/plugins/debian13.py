"""Fixtures for Debian 13's Engine, docker CLI, buildx and Compose. Mark their tests `debian13`."""

import os
from collections.abc import Iterator
from pathlib import Path

import pytest

from swarmpy.lab import engines as lab_engines
from swarmpy.lab import lab as labs
from tests import engines
from tests.e2e.cluster import Cluster

ENGINE_DIR = engines.CACHE / engines.DEBIAN_13


@pytest.fixture(scope="session")
def debian13_env(tmp_path_factory: pytest.TempPathFactory) -> dict[str, str]:
    """An environment in which `docker`, `docker buildx` and `docker compose` are Debian 13's.

    DOCKER_HOST names a socket that does not exist, which suits `docker compose config`. Replace it to use a lab.
    """
    config: Path = tmp_path_factory.mktemp("docker-config")
    lab_engines.link_plugins(ENGINE_DIR, config)
    return {name: value for name, value in os.environ.items() if not name.startswith("DOCKER_")} | {
        "PATH": f"{lab_engines.search_path(ENGINE_DIR)}:{os.environ['PATH']}",
        "DOCKER_CONFIG": str(config),
        "DOCKER_HOST": f"unix://{config}/no-engine.sock",
    }


@pytest.fixture(scope="session")
def debian13_lab() -> Iterator[Cluster]:
    """The lab behind `debian13_cluster`, shared by all tests."""
    name = f"debian13-{os.getpid()}"
    cluster = Cluster(labs.up(name, print, managers=1, workers=2, owned=True, engine_dir=ENGINE_DIR))
    cluster.destructive = False
    yield cluster
    labs.down(name, print)


@pytest.fixture
def debian13_cluster(debian13_lab: Cluster) -> Iterator[Cluster]:
    """m1, w1 and w2 on Debian 13's Engine, with no services. Its commands find buildx and Compose.

    For example, `engine("compose", "up", "-d", node="m1")`. Mark the test `lab` too.
    """
    yield debian13_lab
    debian13_lab.clean_up()
