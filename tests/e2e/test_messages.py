"""Error messages, escaping and daemon start-up in a real cluster."""

import json
from pathlib import Path

import pytest

from tests.e2e.cluster import WEB_1, Cluster, wait_until
from tests.e2e.private_labs import pair

__all__ = ["pair"]
pytestmark = [pytest.mark.lab, pytest.mark.timeout(240)]
API_SOCKET = "/run/swarmpy/swarmpy.sock"
POST = f"""
import sys
from swarmpy.client.unixhttp import UnixHTTPConnection
connection = UnixHTTPConnection("{API_SOCKET}", 30, "swarmpy")
connection.request("POST", "/services/create", sys.argv[1], {{"Content-Type": "application/json"}})
print(connection.getresponse().read().decode())
"""


def test_errors_name_the_cause(cluster: Cluster) -> None:
    cluster.engine("network", "create", "plain", node="m1")
    try:
        for cli in (cluster.swarmpy, cluster.docker):
            refused = cli("service", "create", "-d", "--network", "plain", WEB_1, check=False)
            assert (refused.returncode, "-d overlay" in refused.stderr) == (1, True), refused.stderr
        template = {"ContainerSpec": {"Image": WEB_1}, "Networks": [{"Target": "plain"}]}
        spec = json.dumps({"Name": "app", "TaskTemplate": template})
        assert "-d overlay" in cluster.exec_on("m1", "python", "-c", POST, spec).stdout
    finally:
        cluster.engine("network", "rm", "plain", node="m1")
    assert "body is empty" in cluster.exec_on("m1", "python", "-c", POST, "").stdout


def test_control_characters_are_escaped(cluster: Cluster) -> None:
    cluster.create("app", "--label", "x=\x1b[2J", "--entrypoint", "/no\u202e", "--user", "no\x1b[2J")

    def errors() -> str:
        return cluster.swarmpy("service", "ps", "--no-trunc", "app").stdout

    wait_until(lambda: "[2J" in errors(), 30, "the task fails")
    pretty = cluster.swarmpy("service", "inspect", "--pretty", "app").stdout
    assert r"x=\x1b[2J" in pretty
    assert not {"\x1b", "\u202e"} & {*errors(), *pretty, *cluster.swarmpy("explain", "app").stdout}


@pytest.mark.full
def test_recovery_of_a_node_with_a_damaged_record(pair: Cluster, tmp_path: Path) -> None:
    """`leave --force` removes the secrets. Then `init` starts a daemon without its socket's directory."""
    cluster = pair
    node_dir = cluster.lab.node_dir(cluster.lab.node("w1"))
    (tmp_path / "key").write_text("hunter2")
    cluster.swarmpy("secret", "create", "key", str(tmp_path / "key"))
    socket = "type=bind,src=/var/run/docker.sock,dst=/var/run/docker.sock"
    cluster.create("app", "--secret", "key", "--mount", socket, "--constraint", "node.hostname==w1")
    wait_until(lambda: cluster.tasks("app"), 60, "the task runs")
    assert cluster.exec_on("w1", "ls", "/run/swarmpy-tasks").stdout
    cluster.kill("w1", "daemon")
    (node_dir / "swarmpy/node.json").write_text("damaged")
    cluster.start("w1", "daemon")
    wait_until(lambda: "corrupt" in cluster.swarmpy("info", node="w1").stdout, 30, "the damage is reported")
    cluster.swarmpy("leave", "--force", node="w1")
    assert cluster.exec_on("w1", "ls", "/run/swarmpy-tasks").stdout == ""

    cluster.kill("w1", "daemon")
    cluster.exec_on("w1", "sh", "-c", "umount --lazy /run/swarmpy && rmdir /run/swarmpy")
    log = node_dir / "log/daemon.log"
    starts = log.read_text().count("daemon starting")
    cluster.exec_on("w1", "swarmpy", "init", "--advertise-addr", cluster.lab.node("w1").address)
    assert log.read_text().count("daemon starting") == starts + 1
