"""On real Engines: what starts a build (a tag of an image or of git, or a webhook), and what the build may use."""

import hashlib
import hmac
import re
from pathlib import Path

import pytest

from swarmpy.adapters.linux.netns import run_in_netns
from swarmpy.lab import nodes
from swarmpy.lab.layout import REGISTRY
from tests.e2e.cluster import WEB_1, WEB_2, Cluster, wait_until
from tests.features.git.lab_site import shell
from tests.features.git.lfs_server import LfsServer
from tests.features.git.shared_lab import SharedSite, shared_lab, site

__all__ = ["shared_lab", "site"]

pytestmark = [pytest.mark.lab, pytest.mark.ssh, pytest.mark.full, pytest.mark.timeout(900)]


def test_limits_guards_images_and_the_webhook(
    site: SharedSite, subtests: pytest.Subtests, tmp_path: Path
) -> None:
    cluster = site.cluster
    project = site.project
    moving = "registry:5000/moving:1"
    _publish(cluster, WEB_1, moving)
    fast = "stop_grace_period: 1s, deploy: {update_config: {monitor: 1s}}"
    compose = f"services:\n  web: {{build: ., {fast}}}\n  other: {{image: '{moving}', {fast}}}\n"
    first = project.push("First", {"compose.yaml": compose, "Dockerfile": f"FROM {WEB_1}\nCOPY . /src\n"})
    (tmp_path / "prod.env").write_text("POSTGRES_USER=shop\nPORT=2222\n")
    site.follow(
        "shop",
        *("--env-file", str(tmp_path / "prod.env")),
        "--images",
        "--build-timeout",
        "15s",
        "--build-memory",
        "64m",
        "--build-cpus",
        "0.5",
        "--build-size",
        "300m",
    )
    assert "Test Author (First): succeeded" in site.run("explain", "shop_web")

    with subtests.test("a tag moves"):
        _publish(cluster, WEB_2, moving)
        log = site.ended("shop", first, "succeeded", after=1)
        assert "Updating service shop_other" in log
        assert "Updating service shop_web" not in log

    with subtests.test("a rollback holds"):
        site.run("stack", "rollback", "shop")
        _publish(cluster, WEB_1, moving)
        site.wait_for_poll()
        assert [row["State"] for row in site.rows("stack", "ls")] == ["rolled back"]

    site.run("swarm", "update", "--api-port", "2380")
    secret = (
        site.run("stack", "follow", "--interval", "1h", "--webhook", "shop")
        .partition("Webhook secret: ")[2]
        .split()[0]
    )

    def hook(key: str) -> str:
        signature = hmac.new(key.encode(), b"{}", hashlib.sha256).hexdigest()
        url = f"https://{cluster.lab.node('m1').address}:2380/swarmpy/v1/hooks/shop"
        return site.curl(
            "-o",
            "/dev/null",
            "-w",
            "%{http_code}",
            "-H",
            f"X-Hub-Signature-256: sha256={signature}",
            "-d",
            "{}",
            url,
        )

    def fails(files: dict[str, str]) -> str:
        commit = project.push("Refused", {"compose.yaml": compose} | files)
        assert hook(secret) == "202"
        return site.ended("shop", commit, "failed")

    assert hook("wrong") == "401"
    with subtests.test("a deployer's rights"):
        assert "grant add shop bind=/2222" in fails(
            {"compose.yaml": compose.replace("build: .", "build: ., volumes: ['/${PORT}:/a']")}
        )
    with subtests.test("another stack's image"):
        cluster.engine("tag", WEB_2, "bank-web", node="m1")
        site.run("image", "push", "bank-web")
        assert "needs the grant image=bank-web" in fails({"Dockerfile": "ARG A=bank\nFROM ${A}-web\n"})
    with subtests.test("a granted image"):
        site.run("grant", "add", "shop", "image=bank-web")
        assert "marker" in fails({"Dockerfile": "FROM bank-web\nRUN echo marker && false\n"})
    with subtests.test("an image that only the node has"):
        cluster.engine("tag", "web:1", "registry:5000/only-here:1", node="w1")
        assert "only-here" in fails({"Dockerfile": "FROM registry:5000/only-here:1\n"})
    with subtests.test("a base image with triggers"):
        (project.folder / "Dockerfile").write_text(f"FROM {WEB_1}\nONBUILD COPY --from=bank-web / /bank\n")
        cluster.engine(
            "build", "-t", "triggers", "-f", str(project.folder / "Dockerfile"), str(project.work), node="m1"
        )
        cluster.engine("tag", "triggers", "registry:5000/triggers:1", node="m1")
        cluster.engine("push", "-q", "registry:5000/triggers:1", node="m1")
        assert "has ONBUILD" in fails(
            {"Dockerfile": "FROM registry:5000/triggers:1\n", "large": "x" * (8 << 20)}
        )
    with subtests.test("a private base image"):
        assert "--registry-auth" in fails({"Dockerfile": "FROM registry:5001/web:1\n"})
    with subtests.test("a new working directory belongs to the user, as with BuildKit"):
        steps = (
            "ARG APP=1000\nUSER ${APP}\nWORKDIR /made\nWORKDIR below\nUSER nobody\nWORKDIR /named\n"
            "WORKDIR /bin\nRUN stat -c '%n=%u' /made /made/below /named /bin/; false\n"
        )
        users = "RUN mkdir -p /etc && echo nobody:x:65534:65534::/:/bin/sh >/etc/passwd\n"
        log = fails({"Dockerfile": f"FROM {WEB_1}\n{users}{steps}"})
        for owner in ("/made=1000", "/made/below=1000", "/named=65534", "/bin/=0"):
            assert f"{owner}\n" in log
    with subtests.test("size"):
        assert "--build-size" in fails(
            {"Dockerfile": f"FROM {WEB_1}\nRUN head -c 400000000 /dev/zero >/big; sleep 600\n"}
        )
    with subtests.test("limits"):
        limits = "cd /sys/fs/cgroup; cat memory.max cpu.max memory/memory.limit_in_bytes cpu/cpu.cfs_quota_us"
        log = fails({"Dockerfile": f"FROM {WEB_1}\nRUN {limits} 2>/dev/null; sleep 600\n"})
        assert f"\n{64 << 20}\n50000" in log or "with BuildKit" in log  # see builder_cases.py for that
        assert "more than 15 s" in log
        wait_until(
            lambda: "sleep" not in cluster.engine("ps", "--no-trunc", node="w1").stdout, 20, "it has stopped"
        )
    with subtests.test("a release that fails"):
        fails({"Dockerfile": f'FROM {WEB_1}\nENTRYPOINT ["false"]\n'})
        wait_until(
            lambda: site.rows("stack", "history", "shop")[-1]["State"] == "succeeded", 60, "it is rolled back"
        )
    site.run("stack", "unfollow", "shop")
    assert site.rows("stack", "ls") == [{"Name": "shop", "Services": "2"}]


def _publish(cluster: Cluster, image: str, name: str) -> None:
    cluster.engine("pull", "-q", image, node="m1")
    cluster.engine("tag", image, name, node="m1")
    cluster.engine("push", "-q", name, node="m1")


TAGGED = {
    "compose.yaml": "services: {web: {build: ., deploy: {update_config: {monitor: 1ms}}}}",
    "Dockerfile": f"FROM {WEB_1}\nCOPY . /app\n",
    ".dockerignore": "*\n!**/*.py\n!logo.png\n",
    "main.py": "one ",
    "pkg/deep/module.py": "module ",
    "pkg/notes.txt": "ignored ",
}


@pytest.mark.lfs
def test_tags_lfs_and_exceptions(site: SharedSite) -> None:
    project = site.project

    def tag(name: str, text: str) -> str:
        commit = project.push(name, {"main.py": text}, branch="work")
        project.git("tag", "-a", "-m", name, name)
        project.git("push", "-q", str(project.origin), f"refs/tags/{name}")
        return commit

    def content(service: str) -> str:
        return shell(site, service, "find /app -type f | sort | xargs cat")

    server = site.cluster.lab.node(REGISTRY)
    namespace = f"/proc/{nodes.require_running(site.cluster.lab, server).pid}/ns/net"
    with run_in_netns(namespace, LfsServer, server.address).serving() as lfs:
        project.lfs_login.write_text(lfs.login())
        first = project.push("First", TAGGED | {"logo.png": lfs.store(b"logo ")})
        released = tag("v1.9.0", "nine ")
        site.follow("tagged", "--branch", "v*")
        site.ended("tagged", released, "succeeded")
        assert content("tagged_web") == "logo nine module "

        newer = tag("v1.10.0", "ten ")
        tag("v2.0.0-rc.1", "candidate ")
        site.ended("tagged", newer, "succeeded")
        project.git("push", "-q", str(project.origin), ":refs/tags/v1.10.0")
        site.wait_for_poll()
        assert (len(site.rows("stack", "builds", "tagged")), content("tagged_web")) == (2, "logo ten module ")

        site.run("stack", "follow", "--branch", "main", "tagged")
        site.ended("tagged", first, "succeeded")
        tag("main", "a tag ")
        site.wait_for_poll()
        assert (len(site.rows("stack", "builds", "tagged")), content("tagged_web")) == (3, "logo one module ")

    assert site.cluster.docker("buildx", "version", check=False).returncode, "the classic builder is meant"
    (project.work / "logo.png").unlink()
    site.run("stack", "deploy", "--detach=false", "--build", "-c", str(project.work / "compose.yaml"), "own")
    assert content("own_web") == "a tag module "


@pytest.mark.destructive
def test_builds_and_the_doctor_count_on_the_memory_that_a_node_can_spare(
    site: SharedSite, tmp_path: Path
) -> None:
    def set_available(mebibytes: int) -> None:
        with meminfo.open("r+") as file:  # the daemon never finds it empty
            file.write(f"MemTotal: {1000 << 10} kB\nMemAvailable: {mebibytes << 10:9} kB\nSwapFree: 0 kB\n")

    meminfo = tmp_path / "meminfo"
    meminfo.touch()
    set_available(328)
    for name in ("m1", "w1"):
        site.cluster.exec_on(name, "mount", "--bind", str(meminfo), "/proc/meminfo")
    compose = "services: {web: {build: ., stop_grace_period: 1s, deploy: {update_config: {monitor: 1s}}}}"
    site.project.push("First", {"compose.yaml": compose, "Dockerfile": f"FROM {WEB_1}\n"})
    site.follow("small")
    hungry = f"FROM {WEB_1}\nRUN busybox dd if=/dev/zero of=/dev/null count=1 bs="
    commit = site.project.push("Waits", {"Dockerfile": f"{hungry}200M\n"})
    wait_until(
        lambda: "125 MiB of memory" in str(site.rows("stack", "builds", "small")), 90, "the commit waits"
    )
    set_available(900)
    assert "limited to 672 MiB" in site.ended("small", commit, "succeeded")
    commit = site.project.push("Never fits", {"Dockerfile": f"{hungry}800M\n"})
    site.ended("small", commit, "failed")
    site.notified("the build needs more than 672 MiB of memory")

    site.run("node", "update", "--availability", "pause", "m1")
    site.run("service", "create", "-d", "--name", "cache", WEB_1)
    site.cluster.wait_running("cache", 1)
    site.run("node", "update", "--availability", "active", "m1")
    fill = "busybox dd if=/dev/zero bs=1M count=40"
    site.run("exec", "cache", "sh", "-ec", f"{fill} >/dev/shm/a; cd /tmp; {fill} >a; busybox md5sum a a a")
    assert "Every service would keep running" in site.run("doctor", "--without", "w1")
    set_available(80)
    report = site.run("doctor", "--without", "w1", status=1)
    assert re.search(r"m1 would get .*\(cache 4\d MiB.*has room for 30 MiB", report)
