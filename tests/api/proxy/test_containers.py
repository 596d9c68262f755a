"""`docker run --network` and `network connect`, as seen by the leader, the Engine and the client."""

import asyncio
import json
from typing import Any
from urllib.parse import parse_qs, quote, urlsplit

import pytest

from swarmpy.api.proxy import endpoints, forward
from swarmpy.api.proxy.backing_networks import NETWORK_LABEL
from swarmpy.plan.agent.network.endpoints import ALIASES_OPTION, DNS_OPTION, OPTION_PREFIX
from tests.api.conftest import Rig
from tests.api.fakes import FakeLocal
from tests.api.resources.network_calls import create, error, local

RUN: dict[str, Any] = {"Image": "x", "HostConfig": {"NetworkMode": "front", "Dns": ["192.0.2.53"]},
       "NetworkingConfig": {"EndpointsConfig": {"front": {"Aliases": ["a"], "DriverOpts": {OPTION_PREFIX + "task": "z"}}}}}  # fmt: skip


async def test_create_attaches_and_rewrites_request(rig: Rig) -> None:
    key = await create(rig, "front", Attachable=True)
    for body in (RUN, json.loads(json.dumps(RUN).replace('"front"', f'"{key}"'))):
        status, _ = await rig.call("POST", "/v1.41/containers/create?name=box", body)
        assert status == 201
        standalone = list(rig.control.current.standalone_containers)[-1]
        sent = json.loads(rig.engine.bodies[-1])
        assert sent["HostConfig"] == {
            "NetworkMode": "front", "Dns": ["10.0.1.1"], "DnsOptions": ["attempts:2"],
        }  # fmt: skip
        ((name, config),) = sent["NetworkingConfig"]["EndpointsConfig"].items()
        options = config["DriverOpts"]
        assert (name, config["Aliases"], options[ALIASES_OPTION], options[DNS_OPTION]) == (
            "front",
            ["a"],
            "a",
            "192.0.2.53",
        )
        assert options[OPTION_PREFIX + "task"] in rig.control.current.standalone_containers
        assert options[OPTION_PREFIX + "network"] == key
        assert options[OPTION_PREFIX + "addresses"].startswith("10.0.1.")
        assert (standalone.name, standalone.networks[0].aliases) == ("box", ("a",))
    assert (
        len({container.networks[0].addresses for container in rig.control.current.standalone_containers}) == 2
    )
    assert rig.local.expected == set()


async def test_worker_resolves_network_id_prefix(rig: Rig, monkeypatch: pytest.MonkeyPatch) -> None:
    """`docker run --network ID-PREFIX` must work on workers as it does on managers."""
    key = await create(rig, "front", Attachable=True)
    monkeypatch.setattr(FakeLocal, "control", None)
    body = {"Image": "x", "HostConfig": {"NetworkMode": key[:10]}}
    assert (await rig.call("POST", "/containers/create", body))[0] == 201
    sent = json.loads(rig.engine.bodies[-1])
    assert sent["HostConfig"]["NetworkMode"] == "front"
    assert (
        sent["NetworkingConfig"]["EndpointsConfig"]["front"]["DriverOpts"][OPTION_PREFIX + "network"] == key
    )


async def test_user_dns_server_on_container_network_is_queried_second(rig: Rig) -> None:
    await create(rig, "front", Attachable=True)
    body = {"Image": "x", "HostConfig": {"NetworkMode": "front", "Dns": ["10.0.1.53"]}}
    assert (await rig.call("POST", "/containers/create", body))[0] == 201
    sent = json.loads(rig.engine.bodies[-1])
    assert sent["HostConfig"]["Dns"] == ["10.0.1.1", "10.0.1.53"]
    assert sent["NetworkingConfig"]["EndpointsConfig"]["front"]["DriverOpts"][DNS_OPTION] == ""


async def test_failed_create_leaves_no_attachment(rig: Rig) -> None:
    await create(rig, "closed")
    await create(rig, "front", Attachable=True)
    body = {"Image": "x", "HostConfig": {"NetworkMode": "closed"}}
    assert await error(rig, "POST", "/containers/create", body) == (
        500, "Could not attach to network closed: rpc error: code = PermissionDenied desc = network closed "
        "not manually attachable",
    )  # fmt: skip
    rig.engine.refusing = True  # as if the image were missing
    assert (await rig.call("POST", "/containers/create", RUN))[0] == 404
    status, text = await error(rig, "POST", "/containers/create", {**RUN, "MacAddress": "02:00:00:00:00:01"})
    assert (status, "cannot set a MAC address" in text) == (400, True)
    assert not rig.control.current.standalone_containers.rows
    assert rig.local.expected == set()


@pytest.mark.parametrize("mode", ["bridge", "default", "host", "none", "container:x", "own", "nope"])
async def test_local_network_request_is_forwarded_unchanged(rig: Rig, mode: str) -> None:
    rig.engine.networks["own"] = local("own")
    body = {"Image": "x", "HostConfig": {"NetworkMode": mode}}
    assert (await rig.call("POST", "/containers/create", body))[0] == 201
    assert json.dumps(body).encode() in rig.engine.bodies
    assert not rig.control.commands


async def test_network_name_takes_precedence_over_id_prefix(rig: Rig) -> None:
    """The container must not join another network whose ID starts with that name."""
    await create(rig, "db", Attachable=True)
    rig.engine.networks["own"] = {**local("own"), "Id": "db" + "0" * 62}
    body = {"Image": "x", "HostConfig": {"NetworkMode": "db"}}
    assert (await rig.call("POST", "/containers/create", body))[0] == 201
    assert len(rig.control.current.standalone_containers.rows) == 1


async def test_waits_for_slow_container_create(rig: Rig, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(forward, "GET_TIMEOUT", 0.1)
    monkeypatch.setattr(forward, "ENGINE_IDLE_TIMEOUT", 0.1, raising=False)
    rig.engine.slow = 0.5
    assert await rig.call("POST", "/containers/create", {"Image": "x"}) == (201, {"Id": "c" * 64})
    assert sum("/_ping" in head for head in rig.engine.heads) > 1


async def test_connect_and_disconnect(rig: Rig) -> None:
    key = await create(rig, "front", Attachable=True)
    assert (await rig.call("POST", f"/v1.41/networks/{key}/connect", {"Container": "c1"}))[0] == 200
    assert rig.engine.heads[-1].startswith("POST /v1.41/networks/front/connect ")
    options = json.loads(rig.engine.bodies[-1])["EndpointConfig"]["DriverOpts"]
    (standalone,) = rig.control.current.standalone_containers
    assert (options[OPTION_PREFIX + "task"], standalone.container_id, standalone.name) == (
        standalone.id,
        "c" * 64,
        "one",
    )
    rig.engine.connected = {"front": {"NetworkID": "ab", "DriverOpts": options}}
    status, text = await error(rig, "POST", "/networks/front/connect", {"Container": "c1"})
    assert (status, text) == (403, "endpoint with name one already exists in network front")
    assert rig.control.current.standalone_containers.rows, "it keeps the place that it had"
    _, shown = await rig.call("GET", "/v1.41/containers/c1/json")
    assert shown["NetworkSettings"]["Networks"] == {"front": {"NetworkID": key, "DriverOpts": None}}
    assert (await rig.call("POST", f"/networks/{key[:10]}/disconnect", {"Container": "c1"}))[0] == 200
    assert not rig.control.current.standalone_containers.rows


async def test_list_shows_networks_like_inspect(rig: Rig) -> None:
    """Compose compares the network ID with the one in the list, and recreates containers on a mismatch."""
    key = await create(rig, "front", Attachable=True)
    assert (await rig.call("POST", "/containers/create", RUN))[0] == 201
    sent = json.loads(rig.engine.bodies[-1])["NetworkingConfig"]["EndpointsConfig"]["front"]
    rig.engine.connected = {"front": {"NetworkID": "ab" * 32, "DriverOpts": sent["DriverOpts"]}}
    _, [shown] = await rig.call("GET", "/v1.41/containers/json?all=1")
    assert shown["NetworkSettings"]["Networks"] == {"front": {"NetworkID": key, "DriverOpts": None}}
    assert rig.engine.heads[-1].startswith("GET /v1.41/containers/json?all=1 ")
    for asked, named in ((key, ["front"]), (key[:12], ["front"]), ("front", []), ("ab", [])):
        filters = quote(json.dumps({"network": [asked], "status": {"running": True}}))
        assert (await rig.call("GET", f"/v1.41/containers/json?all=1&filters={filters}"))[0] == 200
        query = parse_qs(urlsplit(rig.engine.heads[-1].split(" ")[1]).query)
        assert query["all"] == ["1"]
        wanted = {"network": dict.fromkeys([asked, *named], True), "status": {"running": True}}
        assert json.loads(query["filters"][0]) == wanted


async def test_waits_for_static_ip_of_removed_container(rig: Rig, monkeypatch: pytest.MonkeyPatch) -> None:
    """`docker rm -f db; docker run --ip ... --name db`."""
    await create(rig, "front", Attachable=True, IPAM={"Config": [{"Subnet": "10.77.0.0/24"}]})
    fixed = {"front": {"IPAMConfig": {"IPv4Address": "10.77.0.50"}}}
    run = {
        "Image": "x",
        "HostConfig": {"NetworkMode": "front"},
        "NetworkingConfig": {"EndpointsConfig": fixed},
    }
    assert (await rig.call("POST", "/containers/create", run))[0] == 201
    (old,) = rig.control.current.standalone_containers
    again = asyncio.ensure_future(rig.call("POST", "/containers/create", run))
    await asyncio.sleep(0.1)
    assert not again.done()
    await rig.local.detach(old.id)
    assert (await asyncio.wait_for(again, 5))[0] == 201
    monkeypatch.setattr("swarmpy.api.proxy.containers.DETACH_TIMEOUT", 0.1)
    status, text = await error(rig, "POST", "/containers/create", run)
    assert (status, "Address already in use: 10.77.0.50 in network front" in text) == (500, True)


async def test_connecting_a_task_is_rejected(rig: Rig) -> None:
    await create(rig, "front", Attachable=True)
    rig.engine.labels = {"com.docker.swarm.task.id": "t"}
    status, text = await error(rig, "POST", "/networks/front/connect", {"Container": "c1"})
    assert (status, "is a swarm task" in text) == (403, True)


def test_malformed_bodies_are_tolerated() -> None:
    for odd in ({}, {"HostConfig": None}, {"HostConfig": {"NetworkMode": 5}},
                {"NetworkingConfig": {"EndpointsConfig": None}}, {"NetworkingConfig": []}):  # fmt: skip
        assert endpoints.requested_networks(odd) == {}
    assert endpoints.requested_networks({"NetworkingConfig": {"EndpointsConfig": {"x": None}}}) == {"x": {}}
    assert not endpoints.rewrite_inspect({"NetworkSettings": {"Networks": {"x": None}}})
    assert NETWORK_LABEL == OPTION_PREFIX + "network"
