"""Requests to the network endpoints, and networks in the Engine's format."""

from typing import Any

from tests.api.conftest import Rig

HEX = "ab" * 32


def local(name: str, key: str = HEX, **labels: str) -> dict[str, Any]:
    """Return a network in the Engine's format."""
    return {"Name": name, "Id": key, "Scope": "local", "Driver": "bridge", "Labels": labels, "Containers": {},
            "IPAM": {"Driver": "default", "Config": []}, "Options": {}}  # fmt: skip


async def create(rig: Rig, name: str = "back", **parts: Any) -> str:
    status, said = await rig.call("POST", "/networks/create", {"Name": name, "Driver": "overlay", **parts})
    assert status == 201, said
    return str(said["Id"])


async def error(rig: Rig, method: str, path: str, body: object = None) -> tuple[int, str]:
    status, said = await rig.call(method, path, body)
    return status, said["message"]
