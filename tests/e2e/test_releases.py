"""Release history and `stack rollback` on a real cluster."""

import json
import subprocess
from concurrent.futures import ThreadPoolExecutor

import pytest

from tests.e2e.cluster import wait_until
from tests.e2e.stacks import BUSYBOX, get, inside_task
from tests.e2e.traffic import traffic, wait_for_response

pytestmark = [pytest.mark.lab, pytest.mark.timeout(420)]

PORT = 8094
STACK = f"""
services:
  web:
    build: .
    ports: ["{PORT}:80"]
    secrets: [key]
    deploy:
      replicas: 2
      placement: {{constraints: [node.role==worker]}}
      restart_policy: {{delay: 1s}}
      update_config: {{monitor: 3s, order: start-first}}
secrets:
  key: {{file: ./key}}
"""
DOCKERFILE = f"""
FROM {BUSYBOX}
COPY www /www
CMD ["sh", "-c", "trap 'exit 0' TERM; test -e /www/crash && exit 1; httpd -f -p 80 -h /www & wait"]
"""


def deploy(cluster, folder, version, *flags, status=200, crash=False):
    """Deploy a build whose page /cgi-bin/pay answers with `status`."""
    (folder / "www/cgi-bin").mkdir(parents=True, exist_ok=True)
    files = {
        "compose.yaml": STACK,
        "Dockerfile": DOCKERFILE,
        "key": f"key-of-v{version}",
        "www/index.html": f"version={version}\n",
        "www/cgi-bin/pay": f"#!/bin/sh\nprintf 'HTTP/1.0 {status} X\\r\\n\\r\\npaid'\n",
    }
    for name, text in files.items():
        (folder / name).write_text(text)
    (folder / "www/cgi-bin/pay").chmod(0o755)
    (folder / "www/crash").touch() if crash else (folder / "www/crash").unlink(missing_ok=True)
    words = ["stack", "deploy", "--build", "-c", str(folder / "compose.yaml"), "-m", f"v{version}", *flags]
    return cluster.swarmpy(*words, "shop", check=not crash, seconds=150)


def history(cluster, node="m1"):
    rows = cluster.swarmpy("stack", "history", "shop", "--format", "json", node=node).stdout.splitlines()
    return list(map(json.loads, rows))


def fail_atomically(cluster, folder):
    """Make release 1, release 2 that fails, and its automatic rollback."""
    git = ["git", "-C", folder, "-c", "user.name=test", "-c", "user.email=test@example.invalid"]
    for words in (["init", "-q"], ["commit", "-q", "--allow-empty", "-m", "first"]):
        subprocess.run([*git, *words], check=True)
    deploy(cluster, folder, 2, "--atomic")
    failed = deploy(cluster, folder, 3, "--atomic", crash=True)
    assert (failed.returncode, "stack shop is back at release 1" in failed.stderr) == (1, True)
    assert inside_task(cluster, "shop_web", "cat", "/run/secrets/key") == "key-of-v2"
    assert "that failed in release 2" in deploy(cluster, folder, 3, "--plan", crash=True).stderr


def change_with_docker(cluster, folder, node):
    """The docker CLI's requests become one release, the sixth."""
    services = "".join(f"  {name}: {{image: '{BUSYBOX}', deploy: {{replicas: 0}}}}\n" for name in "abc")
    (folder / "more.yaml").write_text(f"services:\n{services}")
    cluster.docker("stack", "deploy", "-c", str(folder / "more.yaml"), "shop", node=node)
    first, *_, last = history(cluster)
    assert first["Commit"].endswith("-dirty")
    assert (last["Number"], last["Description"]) == ("6", "changed shop_a, shop_b, shop_c")
    assert last["Author"].endswith(f"@{node}")


@pytest.mark.destructive
@pytest.mark.usefixtures("patience_with_nodes")
@pytest.mark.full
def test_one_command_returns_to_the_last_good_release_although_the_leader_dies(cluster, tmp_path):
    fail_atomically(cluster, tmp_path)
    deploy(cluster, tmp_path, 4, status=500)
    assert get(cluster, PORT, "/cgi-bin/pay") == ""
    assert "Would remove" not in cluster.swarmpy("image", "prune", "--dry-run").stdout
    changes = cluster.swarmpy("stack", "diff", "--reveal", "shop", "1", "4").stdout
    assert '"shop_key, revision 1" -> "shop_key, revision 3"' in changes

    leader, target = cluster.leader(), f"{cluster.lab.node('w2').address}:{PORT}"
    other = next(node for node in cluster.managers if node != leader)
    wait_for_response(cluster, "c1", target)
    with traffic(cluster, target, rate=20) as load, ThreadPoolExecutor() as pool:
        rollback = pool.submit(cluster.swarmpy, "stack", "rollback", "shop", node=other, seconds=150)
        wait_until(lambda: len(history(cluster, other)) == 5, 60, "the rollback has begun")
        cluster.kill(leader, "daemon")
        print(
            output := rollback.result().stdout, cluster.swarmpy("stack", "history", "shop", node=other).stdout
        )
    load.assert_no_failures(min_requests=50)
    assert "stack shop is back at release 3" in output
    assert {(get(cluster, PORT), get(cluster, PORT, "/cgi-bin/pay")) for _ in range(2)} == {
        ("version=2\n", "paid")
    }
    assert [row["State"] for row in history(cluster, other)] == ["succeeded", "failed", *["succeeded"] * 3]

    cluster.start(leader, "daemon")
    wait_until(
        lambda: not cluster.swarmpy("stack", "ls", node=leader, check=False).returncode, 45, "it has rejoined"
    )
    change_with_docker(cluster, tmp_path, leader)
    cluster.swarmpy("stack", "rm", "shop")
    assert "has no releases" in cluster.swarmpy("stack", "history", "shop", check=False).stderr
