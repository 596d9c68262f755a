"""Three managers of the last release are upgraded while PostgreSQL writes to a replicated volume.

Run by `make test-replication`. The cases build on each other, and each version serves as the other's secondary.
"""

import pytest

from swarmpy import __version__
from tests import postgres
from tests.replication import cluster as machines
from tests.replication.cases import IMAGE, _nothing_is_lost, deploy, pytestmark, roles, takes_over, writers
from tests.replication.cluster import Node, on_each, wait_for
from tests.upgrade import release

__all__ = ["_nothing_is_lost", "pytestmark", "writers"]

CONTAINERS = "docker ps -q | xargs docker inspect -f '{{.Id}} {{.State.StartedAt}}'"


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    older = tmp_path_factory.mktemp("release")
    release.check_out(older, release.LATEST)
    with machines.cluster(tmp_path_factory.mktemp("upgrade")) as made:
        for node in made.nodes:
            node.use_release(older)
        on_each(made.nodes, Node.boot)
        made.load(postgres.archive(IMAGE))
        made.form()
        deploy(made.nodes[0], "320M")
        yield made


def version_of(node: Node) -> str:
    """Return the version that the cluster lists for the node, once it is ready."""

    def listed() -> str:
        found = node.api(f"/nodes/{node}")
        return found["Description"]["SwarmpyVersion"] if found["Status"]["State"] == "ready" else ""

    return wait_for(f"{node} to be ready", listed)


def upgrade(cluster, node: Node) -> None:
    """Upgrade a node, and assert that the database keeps its container and the copies keep their roles."""
    assert version_of(node) == release.LATEST
    before = roles(cluster)
    container = before[0].run(CONTAINERS)
    node.upgrade()
    wait_for(f"{node} to run {__version__}", lambda: version_of(node) == __version__)
    assert roles(cluster) == before
    assert before[0].run(CONTAINERS) == container


def fail_over(cluster, writers) -> None:
    primary, secondary, third = roles(cluster)
    with primary.powered_off():
        takes_over(secondary, writers)
    assert roles(cluster) == (secondary, primary, third)


def test_primary_is_upgraded_under_its_database(cluster):
    primary, _, _ = roles(cluster)
    upgrade(cluster, primary)


def test_older_secondary_takes_over(cluster, writers):
    fail_over(cluster, writers)
    assert list(map(version_of, roles(cluster))) == [release.LATEST, __version__, release.LATEST]


def test_upgraded_secondary_takes_over_under_an_upgraded_leader(cluster, writers):
    _, _, third = roles(cluster)
    upgrade(cluster, third)
    fail_over(cluster, writers)


def test_secondary_is_upgraded_last(cluster):
    _, secondary, _ = roles(cluster)
    upgrade(cluster, secondary)


def test_same_file_restarts_nothing_and_the_volume_still_fails_over(cluster, writers):
    primary, _, _ = roles(cluster)
    template = primary.api("/services/site_db")["Spec"]["TaskTemplate"]
    deploy(primary, "320M")
    assert primary.api("/services/site_db")["Spec"]["TaskTemplate"] == template
    fail_over(cluster, writers)
