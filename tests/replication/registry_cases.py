"""A replicated database fails over while its registry is switched off. Run by `make test-replication`."""

import time

import pytest

from tests import postgres
from tests.replication import cluster as machines
from tests.replication import outside
from tests.replication.cases import STACK, VOLUME, roles, takes_over
from tests.replication.cluster import Node, on_each, wait_for
from tests.replication.writers import PASSWORD, Writers

pytestmark = [
    pytest.mark.root,
    pytest.mark.uml,
    pytest.mark.drbd,
    pytest.mark.postgres,
    pytest.mark.timeout(1500),
]


def has_image(node: Node) -> bool:
    return bool(node.run("docker images -q"))


def test_postgresql_fails_over_with_no_registry_and_no_preloaded_image(tmp_path):
    """The registry is gone even before there is a second copy, so the image can come only from a node."""
    with machines.cluster(tmp_path) as cluster:
        on_each(cluster.nodes, Node.boot)
        cluster.form()
        first = cluster.nodes[0]
        writers = Writers(cluster)
        with outside.plain_registry(cluster) as registry:
            image = f"{registry}/postgres:17"
            (tmp_path / "image.tar").write_bytes(postgres.archive(image))
            first.run(
                f"docker load -i {tmp_path}/image.tar && docker push {image} && docker rmi {image}", 600
            )
            assert not any(map(has_image, cluster.nodes))
            stack = STACK.format(image=image, password=PASSWORD, data=postgres.DATA, options="")
            first.run(f"swarmpy stack deploy -d -c - site <<'END'{stack}END")
            wait_for("the task", lambda: first.api("/tasks")[-1]["Status"]["State"] == "running", 300)
        try:
            writers.start()
            assert sum(map(has_image, cluster.nodes)) == 1
            first.run(f"swarmpy volume replicate {VOLUME} --size 320M", 600)
            primary, secondary, _ = roles(cluster, 300)
            wait_for(f"{secondary} to have the image", lambda: has_image(secondary), 200)
            writers.wait_for_progress()
            started = time.monotonic()
            primary.power_off()
            takes_over(secondary, writers)
            print(f"\nlongest pause {writers.longest_pause(started):.1f} s, {len(writers.confirmed):,} rows")
        finally:
            writers.stop()
