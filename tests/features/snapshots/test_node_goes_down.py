"""A restore that began beside a running node does not become that of a lost node. The real CLI."""

import pytest

from swarmpy.features.snapshots.api.choice import Chooser
from swarmpy.plan.nodes.status import is_reachable
from tests.features.clones.scripted import run

WEB = {"image": "app:1", "volumes": ["uploads:/uploads", "index:/index"]}
FILE = {"services": {"web": WEB}, "volumes": {"uploads": None, "index": None}}


@pytest.mark.parametrize("step", ["manifest", "check_exact"], ids=["first step", "last step"])
def test_a_restore_is_refused_if_its_node_goes_down_while_the_snapshot_is_looked_up(monkeypatch, step):
    original = getattr(Chooser, step)

    async def script(cluster):
        await cluster.cli("node update --availability pause m1")
        await cluster.deploy("shop", FILE)
        await cluster.cli("node update --availability active m1")
        cluster.write(b"before")
        await cluster.cli("snapshot create")
        cluster.write(b"present")
        [(home, _)] = cluster.containers("shop", "web")
        node_id = cluster.state.volumes_named("shop_uploads")[0].node_id

        async def slow_step(*args):
            home.auto_restart = False
            home.kill(power=True)
            await cluster.until(lambda: not is_reachable(cluster.state.nodes[node_id]))
            return await original(*args)

        command = "snapshot restore --overwrite shop_uploads"
        with monkeypatch.context() as patch:
            patch.setattr(Chooser, step, slow_step)
            assert "node w1 has just gone down" in await cluster.cli(command, code=1)
        assert cluster.content("shop") == {"uploads": b"present", "index": b"present"}
        assert not list(cluster.state.restoring_volumes())

        assert "Restored volume shop_index, shop_uploads on m1" in await cluster.cli(command)

    run(script)
