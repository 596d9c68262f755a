"""On real Engines: a deployer runs services behind a profile, from a stack's file and from its commit."""

import subprocess

import pytest

from tests.e2e.outsider import Outsider
from tests.e2e.stacks import BUSYBOX, write
from tests.features.git.lab_site import site

__all__ = ["site"]

pytestmark = [
    pytest.mark.lab,
    pytest.mark.ssh,
    pytest.mark.full,
    pytest.mark.timeout(900),
    pytest.mark.parametrize("site", [1], indirect=True),
]

FILES = {
    "compose.yaml": f"""
services:
  web:
    image: {BUSYBOX}
    command: httpd -f -h /data
    stop_signal: SIGKILL
    volumes: ["data:/data"]
    deploy: {{update_config: {{monitor: 1s}}}}
  seed:
    build: .
    profiles: [tools]
    command: sh -c "cat /built /rows.txt >/data/index.html; wget -qO- web; exit 3"
    volumes: ["data:/data", "./rows.txt:/rows.txt:ro"]
    depends_on: [web]
  shell: {{image: {BUSYBOX}, profiles: [tools], post_start: [{{command: touch /hooked}}]}}
  probe: {{image: {BUSYBOX}, profiles: [debug], pid: host}}
volumes: {{data: {{}}}}
""",
    "Dockerfile": f"FROM {BUSYBOX}\nCOPY built /built\n",
    "built": "built\n",
    "rows.txt": "rows\n",
}


def test_a_deployer_runs_a_service_behind_a_profile(site, tmp_path):
    cluster = site.cluster
    site.run("swarm", "update", "--api-port", "2376")
    token = cluster.swarmpy(
        "user", "create", "ci", "--role=deployer", "--grant=exec", "--stack=shop", "--stack=blog"
    ).stdout
    user = Outsider(cluster, tmp_path, token.strip(), "m1")

    def run(*words):
        done = subprocess.run(user.command(*words), capture_output=True, text=True, check=False, timeout=200)
        print("$ swarmpy", *words, f"\n{done.stdout}{done.stderr}", flush=True)
        return done

    site.project.push("Start", FILES)
    site.follow("shop")
    file = write(tmp_path / "blog", FILES)
    assert run("stack", "deploy", "-q", "-c", file, "blog").returncode == 0
    for stack, flags in (("shop", ()), ("blog", ("-c", file))):
        before = site.rows("stack", "history", stack), cluster.tasks(f"{stack}_web")[0]["ID"]
        done = run("run", *flags, f"{stack}_shell", "sh", "-c", "sleep 2; ls /hooked")
        assert (done.returncode, done.stdout) == (0, "/hooked\n")
        done = run("run", *flags, f"{stack}_probe")
        assert (done.returncode, "needs the grant privileged" in done.stderr) == (1, True)
        if flags:  # a deployer builds on its own Engine, which the lab's client lacks
            done = cluster.swarmpy("run", *flags, f"{stack}_seed", check=False, seconds=200)
        else:
            done = run("run", f"{stack}_seed")
        assert (done.returncode, done.stdout) == (3, "built\nrows\n"), done.stderr
        after = site.rows("stack", "history", stack), cluster.tasks(f"{stack}_web")[0]["ID"]
        assert (len(after[0]), after[1]) == (len(before[0]), before[1])
    assert {row["Name"] for row in site.rows("service", "ls")} == {"shop_web", "blog_web"}
    site.run("stack", "deploy", "-q", "-c", file, "blog")
    site.run("status")
