"""A Compose project's first steps on several nodes: runs before its deployment, and a tool's Docker socket."""

import re
import shlex
import sys

import pytest

from tests.e2e.cluster import wait_until
from tests.e2e.stacks import BUSYBOX, write

pytestmark = [pytest.mark.lab, pytest.mark.full]

FILES = {
    "compose.yaml": f"""
x-quick: &quick
  image: {BUSYBOX}
  stop_signal: SIGKILL
  deploy: {{update_config: {{monitor: 1s}}}}
services:
  db:
    <<: *quick
    command: sh -c "sleep 2; echo rows >/tmp/index.html; httpd -f -h /tmp"
    healthcheck: {{test: "wget -qO- localhost", interval: 1s, start_period: 30s}}
  app:
    <<: *quick
    command: sleep 9999
    env_file: app.env
    volumes: ["data:/data"]
    depends_on: {{db: {{condition: service_healthy}}}}
  tool:
    <<: *quick
    command: sleep 9999
    volumes: ["./keys:/keys", "/var/run/docker.sock:/run/docker.sock:ro"]
volumes: {{data: {{}}}}
""",
    "app.env": 'NAME="quoted"\n',
}
CLIENT = """
import socket, sys
with socket.socket(socket.AF_UNIX) as sock:
    sock.connect(sys.argv[1])
    sock.sendall(b"GET /images/json HTTP/1.0\\r\\n\\r\\n")
    print(sock.makefile().readline().split()[1])
"""


def test_runs_before_the_first_deployment_and_a_refused_docker_call(cluster, tmp_path):
    file = write(tmp_path / "first", FILES)

    def swarmpy(*words, **options):
        done = cluster.swarmpy(*words, seconds=120, **options)
        print("$ swarmpy", *words, f"\n{done.stdout}{done.stderr}", flush=True)
        return done.stdout

    def names():
        return swarmpy("service", "ls", "--format", "{{.Name}}").split()

    swarmpy("run", "--rm", "-c", file, "first_tool", "sh", "-c", "cat >/keys/key", stdin="key\n")
    assert names() == []
    swarmpy("run", "-c", file, "first_app", "sh", "-c", "(echo $NAME; wget -qO- db) >/data/file")
    assert names() == ["first_db"]
    [database] = cluster.tasks("first_db")
    swarmpy("stack", "deploy", "-c", file, "first")
    assert swarmpy("exec", "first_app", "sh", "-c", "cat /data/file; echo $NAME") == "quoted\nrows\nquoted\n"
    assert swarmpy("exec", "first_tool", "cat", "/keys/key") == "key\n"
    assert [task["ID"] for task in cluster.tasks("first_db")] == [database["ID"]]
    again = cluster.swarmpy("run", "-c", file, "first_tool", "true", seconds=120)
    assert "the files are not read, because first_tool is deployed" in again.stderr

    def list_images():
        node = cluster.wait_running("first_tool", 1)[0]["Node"]
        container = cluster.container_ids("first_tool", node)[0]
        pid = cluster.engine("inspect", "-f", "{{.State.Pid}}", container, node=node).stdout.strip()
        path = f"/proc/{pid}/root/run/docker.sock"
        return int(cluster.exec_on(node, sys.executable, "-c", CLIENT, path).stdout)

    def status():
        return " ".join(swarmpy("status", check=False).split())

    assert list_images() == 403
    wait_until(lambda: "refused GET /images/json" in status(), 30, "the refusal is a problem")
    swarmpy(*shlex.split(re.search(r"an admin run 'swarmpy ([^']*)'", status())[1]))
    swarmpy("stack", "deploy", "-c", file, "first")
    assert (list_images(), "refused" in status()) == (200, False)
    swarmpy("stack", "rm", "first")
