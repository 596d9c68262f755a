"""The dashboard's server in front of the real API server, which has an in-memory cluster."""

import socket
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, nullcontext
from types import SimpleNamespace

import msgspec
from msgspec.structs import replace

from swarmpy.client.api import Client
from swarmpy.model.streams.traffic import PROXY_STATUS
from swarmpy.plan.diagnostics.explain import explain
from swarmpy.plan.levels import FEATURE_LEVEL
from swarmpy.state.changes import Put
from swarmpy.web.server import Dashboard
from tests.api.conftest import Rig, rig
from tests.cli.ssh.conftest import ssh
from tests.features.rules import RULES

__all__ = ["rig", "ssh"]


def complete_upgrade(rig: Rig) -> None:
    state = rig.control.current
    level = {"feature_level": FEATURE_LEVEL}
    nodes = [replace(node, description=replace(node.description, **level)) for node in state.nodes]
    rig.control.evolve([*map(Put, nodes), Put(replace(state.cluster, **level))])


def answer_probes(rig: Rig) -> None:
    """Let the nodes, which have no agents, answer the overview's probes."""
    otherwise = rig.control.open_stream

    async def recv() -> dict:
        return {}

    def open_stream(node, kind, params):
        is_probe = kind == PROXY_STATUS.kind or list(params.get("tasks", ())) == [""]
        return nullcontext(SimpleNamespace(recv=recv)) if is_probe else otherwise(node, kind, params)

    rig.control.open_stream = open_stream


@asynccontextmanager
async def serve(rig: Rig, *, read_only: bool = False) -> AsyncIterator[str]:
    """Yield the URL with the token."""
    rig.control.explain = lambda *args: msgspec.to_builtins(explain(*args, rules=RULES))
    answer_probes(rig)
    with socket.create_server(("127.0.0.1", 0)) as listener:
        async with Dashboard(Client(f"unix://{rig.socket}"), read_only=read_only).serve(listener) as url:
            yield url


async def update_service(rig: Rig, key: str, **parts: object) -> None:
    _, service = await rig.call("GET", f"/services/{key}")
    path = f"/services/{key}/update?version={service['Version']['Index']}"
    status, body = await rig.call("POST", path, service["Spec"] | parts)
    assert status == 200, body
