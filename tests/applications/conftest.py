import os
from collections.abc import Iterator
from pathlib import Path

import pytest

from swarmpy.lab import lab as labs
from swarmpy.lab import nodes
from tests.e2e.cluster import Cluster

pytest.register_assert_rewrite("tests.applications.deployment", "tests.applications.steps")


@pytest.fixture
def three_nodes(tmp_path: Path) -> Iterator[Cluster]:
    """A lab of the test's own. The logs of the daemons and services are kept in the test's directory."""
    lab = labs.up(f"applications-{os.getpid()}", print, managers=1, workers=2, owned=True)
    try:
        cluster = Cluster(lab)
        yield cluster
        for service in cluster.swarmpy("service", "ls", "--format", "{{.Name}}").stdout.split():
            logs = cluster.swarmpy("service", "logs", "--timestamps", service, check=False)
            (tmp_path / f"{service}.log").write_text(logs.stdout + logs.stderr)
        for node in lab.members:
            (tmp_path / f"{node.name}.log").write_bytes(nodes.log_path(lab, node, "daemon").read_bytes())
    finally:
        labs.down(lab.name, print)
