"""`stack deploy` takes nothing away by accident, and what it prints is true when it exits."""

from pathlib import Path

import pytest

from tests.e2e.cluster import WEB_1, Cluster

pytestmark = [pytest.mark.lab, pytest.mark.full, pytest.mark.timeout(400)]

STACK = f"""
services:
  web:
    image: {WEB_1}
    x-routes: ["%s,tls=internal"]
    environment: [PASSWORD]
    stop_grace_period: 1s
    deploy: {{update_config: {{monitor: 1s, order: stop-first, failure_action: pause}}}}
"""


def statuses(cluster: Cluster, host: str) -> list[str]:
    """Ask every node once, without a retry."""
    requests = [
        ["--next", "-sk", "--noproxy", "*", "-m", "5", "-o", "/dev/null", "-w", "%{http_code} ",
         "--connect-to", f"::{node.address}:", f"https://{host}/"]
        for node in cluster.lab.members
    ]  # fmt: skip
    words = [word for request in requests for word in request][1:]
    return cluster.exec_on("c1", "curl", *words, check=False).stdout.split()


def test_deployments_tell_the_truth(
    cluster: Cluster, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def deploy(text: str, *flags: str):
        (file := tmp_path / "compose.yaml").write_text(text)
        done = cluster.swarmpy("stack", "deploy", "-c", str(file), *flags, "shop", check=False, seconds=120)
        print(done.stdout, done.stderr)
        return done

    monkeypatch.setenv("PASSWORD", "hunter2")
    for host in ("shop.test", "other.test"):
        assert deploy(STACK % host).stdout.endswith(f"https://{host}\n")
        assert statuses(cluster, host) == ["200"] * 5
        assert (
            cluster.swarmpy("stack", "history", "--format", "{{.State}}", "shop").stdout.split()[-1]
            == "succeeded"
        )

    monkeypatch.delenv("PASSWORD")
    before, refused = cluster.tasks("shop_web"), deploy(STACK % "other.test")
    assert (refused.returncode, "--allow-unset PASSWORD" in refused.stderr) == (1, True)
    assert "hunter2" not in refused.stdout + refused.stderr
    assert [task["ID"] for task in cluster.tasks("shop_web")] == [task["ID"] for task in before]

    broken = deploy(STACK % "other.test" + "    command: [sh, -c, exit 3]\n", "--allow-unset", "PASSWORD")
    advice = "othing serves other.test: run 'swarmpy stack rollback shop'"
    assert (broken.returncode, f"N{advice}\nservice shop_web failed" in broken.stderr) == (1, True)
    assert cluster.swarmpy("explain", "shop_web").stdout.startswith(f"shop_web: n{advice}")
    cluster.swarmpy("stack", "rollback", "shop", seconds=120)
    assert statuses(cluster, "other.test") == ["200"] * 5
    cluster.swarmpy("stack", "rm", "shop")
    assert statuses(cluster, "other.test") == ["000"] * 5
