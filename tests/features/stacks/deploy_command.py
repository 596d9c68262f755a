"""The fixture that runs `stack deploy` against an in-memory cluster."""

from contextlib import asynccontextmanager
from types import SimpleNamespace
from unittest.mock import AsyncMock

import pytest
from msgspec.structs import replace

from swarmpy.model.streams.layer_databases import SEARCH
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


def _find_no_databases(control):
    """Let the nodes, which have no agents, answer the search of the containers that a release replaces."""
    unreachable = control.open_stream

    @asynccontextmanager
    async def search(params):
        yield SimpleNamespace(recv=AsyncMock(return_value={"tasks": dict.fromkeys(params["tasks"], ())}))

    def open_stream(node, kind, params):
        return search(params) if kind == SEARCH.kind else unreachable(node, kind, params)

    control.open_stream = open_stream


@pytest.fixture
def deploy(rig, tmp_path, monkeypatch):
    _find_no_databases(rig.control)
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
