"""The dashboard's server in front of the real API server, which has an in-memory cluster."""

from __future__ import annotations

import socket
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

import msgspec

from swarmpy.client.api import Client
from swarmpy.plan.diagnostics.explain import explain
from swarmpy.web.server import Dashboard
from tests.api.conftest import Rig, rig
from tests.cli.ssh.conftest import ssh
from tests.features.rules import RULES

__all__ = ["rig", "ssh"]


@asynccontextmanager
async def serve(rig: Rig, *, read_only: bool = False) -> AsyncIterator[str]:
    """Yield the URL with the token."""
    rig.control.explain = lambda *args: msgspec.to_builtins(explain(*args, rules=RULES))
    with socket.create_server(("127.0.0.1", 0)) as listener:
        async with Dashboard(Client(f"unix://{rig.socket}"), read_only=read_only).serve(listener) as url:
            yield url


async def update_service(rig: Rig, key: str, **parts: object) -> None:
    _, service = await rig.call("GET", f"/services/{key}")
    path = f"/services/{key}/update?version={service['Version']['Index']}"
    status, body = await rig.call("POST", path, service["Spec"] | parts)
    assert status == 200, body
