"""Settings that have their effect on each supported Engine, or are refused there."""

import pytest

from tests.e2e.private_labs import new_lab
from tests.e2e.stacks import deploy, shell
from tests.plugins.debian13 import ENGINE_DIR

pytestmark = [pytest.mark.lab, pytest.mark.full, pytest.mark.engines, pytest.mark.timeout(400)]


@pytest.fixture(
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
    deploy(node, tmp_path, stack)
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
