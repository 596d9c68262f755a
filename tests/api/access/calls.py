"""Creates a service as a user, and checks whether a request was accepted or refused."""

from typing import Any

from tests.api.access.conftest import service


def refused(reply: tuple[int, Any], text: str, status: int = 403) -> None:
    assert reply[0] == status, reply
    assert text in reply[1]["message"]


def accepted(reply: tuple[int, Any]) -> Any:
    assert reply[0] < 300, reply
    return reply[1]


async def create(rig: Any, name: str, *patches: dict[str, Any], stack: str = "") -> tuple[int, Any]:
    return await rig.call("POST", "/services/create", service(name, *patches, stack=stack))
