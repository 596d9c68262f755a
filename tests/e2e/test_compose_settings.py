"""Settings that have their effect on each supported Engine, or are refused there."""

import re
from datetime import UTC, datetime
from zoneinfo import ZoneInfo

import pytest

from tests.e2e.cluster import wait_until
from tests.e2e.private_labs import new_lab
from tests.e2e.route_requests import ROUTE
from tests.e2e.stacks import deploy, shell
from tests.plugins.debian13 import ENGINE_DIR

pytestmark = [pytest.mark.lab, pytest.mark.full, pytest.mark.engines, pytest.mark.timeout(400)]

HANDSHAKE = r"""
reply='400 Bad Request\r\nContent-Length: 0'
while read -r name value && [ -n "$value" ]; do
    [ "$name" = Sec-WebSocket-Key: ] &&
        reply='101 Switching Protocols\r\nUpgrade: websocket\r\nConnection: Upgrade\r\nSec-WebSocket-Accept: x'
done
printf "HTTP/1.1 $reply\r\n\r\n"
"""


@pytest.fixture(
    scope="module",
    params=[
        pytest.param(None, id="host"),
        pytest.param(ENGINE_DIR, id="debian13", marks=pytest.mark.debian13),
    ],
)
def node(request):
    with new_lab("settings", workers=0, engine_dir=request.param) as cluster:
        yield cluster


def test_a_subpath_never_shows_the_whole_volume(node, tmp_path):
    fill = shell("mkdir -p /data/public; touch /data/private /data/public/page", volumes=["site:/data"])
    stack = {"services": {"fill": fill}, "volumes": {"site": None}}
    deploy(node, tmp_path, stack, "--prune")
    mount = {"type": "volume", "source": "site", "target": "/www", "read_only": True}
    stack["services"]["web"] = shell("true", volumes=[mount | {"volume": {"subpath": "public"}}])
    done = deploy(node, tmp_path, stack, check=False)
    print(done.stdout, done.stderr)
    if int(node.nodes()["m1"]["EngineVersion"].partition(".")[0]) >= 26:
        assert node.swarmpy("exec", "s_web", "ls", "/www").stdout == "page\n"
        return
    option = "type=volume,src=s_site,dst=/www,volume-subpath=public"
    update = node.swarmpy("service", "update", "--mount-add", option, "s_fill", check=False)
    for refused in (done, update):
        assert (refused.returncode, "needs Docker Engine 26" in refused.stderr) == (1, True)
    assert not node.container_ids("s_web", "m1")


def test_a_schedule_is_read_in_the_jobs_zone(node, tmp_path):
    zone = "America/Los_Angeles"
    minute = datetime.fromtimestamp(datetime.now(UTC).timestamp() + 80, ZoneInfo(zone))
    labels = {"io.swarmpy.schedule": f"{minute.minute} {minute.hour} * * *"}
    job = {"image": "registry:5000/busybox", "command": "echo ran", "environment": {"TZ": zone}}
    job["deploy"] = {"mode": "replicated-job", "labels": labels}
    done = deploy(node, tmp_path, {"services": {"job": job}}, "--prune")
    print(done.stdout, done.stderr)
    assert re.search(f"{zone}.*{minute:%H:%M}", done.stdout + done.stderr)
    wait_until(lambda: "ran" in node.swarmpy("service", "logs", "s_job").stdout, 120, "the job has run")


def test_a_websocket_handshake_keeps_its_spelling(node):
    server = ("nc", "-ll", "-p", "80", "-e", "sh", "-c", HANDSHAKE)
    node.create("chat", "--route", ROUTE, "--stop-signal", "KILL", command=server)
    node.wait_running("chat", 1)
    headers = ("Host: shop.test", "Connection: Upgrade", "Upgrade: websocket", "Sec-WebSocket-Version: 13")
    headers += ("Sec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==",)
    curl = ("curl", "-si", "--noproxy", "*", "-m", "5", *(f"-H{one}" for one in headers))

    def handshake():
        return node.exec_on("c1", *curl, f"http://{node.lab.node('m1').address}/", check=False).stdout

    wait_until(lambda: " 101 " in handshake(), 30, "the server accepts the handshake")
    assert "Sec-WebSocket-Accept: x" in handshake()
