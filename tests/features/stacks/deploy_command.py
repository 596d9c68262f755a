"""The fixture that runs `stack deploy` against an in-memory cluster."""

import pytest
from msgspec.structs import replace

from swarmpy.plan.levels import FEATURE_LEVEL
from swarmpy.state.changes import Put
from tests.features.stacks.api_harness import finish, stack

FILE = """
services:
  db:
    image: db:1
    cpuset: '0'
    cgroup_parent: a
    environment: {PASSWORD: "${PW:-changeme}", VERSION: "%s"}
"""


@pytest.fixture
def deploy(rig, tmp_path, monkeypatch):
    state = rig.control.current
    nodes = [
        replace(node, description=replace(node.description, feature_level=FEATURE_LEVEL))
        for node in state.nodes
    ]
    rig.control.evolve([*map(Put, nodes), Put(replace(state.cluster, feature_level=FEATURE_LEVEL))])

    async def deploy(*flags, text=FILE % 1, password=None):
        (file := tmp_path / "compose.yaml").write_text(text)
        with monkeypatch.context() as patch:
            if password:
                patch.setenv("PW", password)
            result = await stack(
                rig, "deploy", "-d", "--resolve-image=never", "-c", str(file), *flags, "shop"
            )
        await finish(rig)
        return result

    return deploy
