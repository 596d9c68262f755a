"""The API server keeps what the docker CLI sends for every service flag. `make test-engines` runs newer CLIs."""

import copy
import shlex

import pytest
from msgspec.structs import replace

from swarmpy.api import request
from swarmpy.state.changes import Put
from tests.api.clients import docker
from tests.api.conftest import Rig
from tests.cli.fake_cluster import NET_A, NET_B
from tests.cli.service_samples import CREATE, FULL, UPDATE, normalize_spec

pytestmark = pytest.mark.docker_cli


@pytest.fixture(autouse=True)
def recent_engine(rig: Rig) -> None:
    """The CLI refuses flags that are newer than the Engine's API, and the cluster some mounts."""
    rig.engine.api = "1.52"
    for node in rig.control.current.nodes:
        rig.control.evolve(
            [Put(replace(node, description=replace(node.description, engine_version="29.0.0")))]
        )


@pytest.fixture
async def networks(rig: Rig) -> dict[str, str]:
    """The IDs of this cluster's networks, by the IDs that the cases use."""
    ids = {}
    for placeholder, name in ((NET_A, "back9"), (NET_B, "back10")):
        _, made = await rig.call("POST", "/networks/create", {"Name": name, "Driver": "overlay"})
        ids[placeholder] = made["Id"]
    return ids


@pytest.fixture
def sent(monkeypatch: pytest.MonkeyPatch) -> list[dict]:
    """The bodies of the requests, as they arrived."""
    bodies = []
    read = request.read_required_object

    async def recording(*args):
        body = await read(*args)
        bodies.append(copy.deepcopy(body))
        return body

    monkeypatch.setattr(request, "read_required_object", recording)
    return bodies


async def stored_spec(rig: Rig) -> dict:
    _, [service] = await rig.call("GET", "/services")
    return normalize_spec(service["Spec"])


def overlaid(base, top):
    """Return `base` with every value that `top` sets."""
    if isinstance(base, dict) and isinstance(top, dict):
        return base | {key: overlaid(base.get(key), value) for key, value in top.items()}
    return top


def words(line: str, networks: dict[str, str]) -> list[str]:
    return [networks.get(word, word) for word in shlex.split(line)]


@pytest.mark.parametrize("line", [line for line in CREATE if "--env-file" not in line])
async def test_create(rig: Rig, networks: dict[str, str], sent: list[dict], line: str) -> None:
    await docker(rig, "service", "create", "--detach", *words(line, networks), "nginx:1")
    stored = await stored_spec(rig)
    assert overlaid(stored, normalize_spec(sent[-1])) == stored  # the server adds a name and some defaults


@pytest.mark.parametrize("line", [line for line in UPDATE if "dnsrr" not in line])
async def test_update(rig: Rig, networks: dict[str, str], sent: list[dict], line: str) -> None:
    """The service publishes a port through the routing mesh, which rules out dnsrr."""
    template = FULL["TaskTemplate"] | {"Networks": [{"Target": networks[NET_B]}]}
    await rig.create(**FULL | {"TaskTemplate": template})
    await docker(rig, "service", "update", "--detach", *words(line, networks), "web")
    assert await stored_spec(rig) == normalize_spec(sent[-1])
