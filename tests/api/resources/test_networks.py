"""Network endpoints: cluster and local networks, on managers, workers and inactive nodes."""

import asyncio
import json
from typing import Any
from urllib.parse import quote, unquote

import pytest
from msgspec.structs import replace

from swarmpy.api.proxy.backing_networks import DETACH_TIMEOUT, NETWORK_LABEL
from swarmpy.model.lifecycle import NodeState, TaskState
from swarmpy.model.objects import Network, Task
from swarmpy.model.specs import VNI_OPTION
from swarmpy.state.changes import Delete, Put
from tests.api.conftest import SPEC, Rig
from tests.api.fakes import NO_LEADER
from tests.api.resources.network_calls import HEX, create, error, local


def network_named(rig: Rig, name: str) -> Network:
    found = rig.control.current.network_named(name)
    assert found is not None
    return found


async def listed(rig: Rig, **asked: list[str]) -> list[str]:
    status, found = await rig.call("GET", f"/networks?filters={quote(json.dumps(asked))}")
    assert status == 200, found
    return sorted(item["Name"] for item in found)


async def test_empty_scope_matches_any(rig: Rig) -> None:
    assert (await rig.call("GET", "/networks/ingress?scope="))[0] == 200


async def test_create_and_inspect(rig: Rig) -> None:
    status, said = await rig.call("POST", "/v1.41/networks/create", {
        "Name": "back", "Driver": "overlay", "Internal": True, "EnableIPv6": True, "CheckDuplicate": True,
        "Labels": {"a": "b"}, "Options": {"com.docker.network.driver.mtu": "1400"},
        "IPAM": {"Driver": "default", "Config": [
            {"Subnet": "10.9.0.0/24", "IPRange": "10.9.0.128/25", "AuxiliaryAddresses": {"r": "10.9.0.9"}}]},
    })  # fmt: skip
    key = said["Id"]
    assert (status, said) == (201, {"Id": key, "Warning": ""})
    status, shown = await rig.call("GET", "/v1.41/networks/back")
    created, sixth = shown.pop("Created"), shown["IPAM"]["Config"].pop()
    assert created.endswith("Z")
    assert sixth["Subnet"].startswith("fd")
    assert (status, shown) == (200, {
        "Name": "back", "Id": key, "Scope": "swarm", "Driver": "overlay", "EnableIPv4": True,
        "EnableIPv6": True, "Internal": True, "Attachable": False, "Ingress": False,
        "IPAM": {"Driver": "default", "Options": None, "Config": [
            {"Subnet": "10.9.0.0/24", "Gateway": "10.9.0.1", "IPRange": "10.9.0.128/25",
             "AuxiliaryAddresses": {"r": "10.9.0.9"}}]},
        "ConfigFrom": {"Network": ""}, "ConfigOnly": False, "Containers": {}, "Labels": {"a": "b"},
        "Options": {VNI_OPTION: "4097", "com.docker.network.driver.mtu": "1400"}, "Peers": [],
    })  # fmt: skip


async def test_inspect_has_address_counts_from_api_1_52(rig: Rig) -> None:
    config = {"Subnet": "10.9.0.0/24", "IPRange": "10.9.0.128/25"}
    await rig.call(
        "POST", "/networks/create", {"Name": "back", "Driver": "overlay", "IPAM": {"Config": [config]}}
    )
    await rig.create(
        Mode={"Replicated": {"Replicas": 0}},
        TaskTemplate={**SPEC["TaskTemplate"], "Networks": [{"Target": "back"}]},
    )
    assert "Status" not in (await rig.call("GET", "/v1.51/networks/back"))[1]
    _, shown = await rig.call("GET", "/v1.52/networks/back")
    # The first and last address, the gateway, and the service's VIP.
    assert shown["Status"] == {
        "IPAM": {"Subnets": {"10.9.0.0/24": {"IPsInUse": 4, "DynamicIPsAvailable": 126}}}
    }


async def test_service_without_vip_has_empty_vip(rig: Rig) -> None:
    """docker 29 parses it as an address."""
    await rig.call("POST", "/networks/create", {"Name": "back", "Driver": "overlay"})
    await rig.create(
        EndpointSpec={"Mode": "dnsrr"},
        TaskTemplate={**SPEC["TaskTemplate"], "Networks": [{"Target": "back"}]},
    )
    _, shown = await rig.call("GET", "/networks/back?verbose=1")
    assert shown["Services"]["web"]["VIP"] == ""


async def test_swarm_scope_without_driver_creates_cluster_network(rig: Rig) -> None:
    status, said = await rig.call("POST", "/networks/create", {"Name": "x", "Scope": "swarm"})
    assert (status, network_named(rig, "x").id) == (201, said["Id"])
    body = {"Name": "y", "Scope": "swarm", "Driver": "macvlan", "ConfigFrom": {"Network": "lan"}}
    assert (await rig.call("POST", "/networks/create", body))[0] == 201
    _, shown = await rig.call("GET", "/networks/y")
    assert {key: shown[key] for key in body} == body


async def test_field_names_are_case_insensitive(rig: Rig) -> None:
    """Go ignores case in field names. Such an overlay network must not be forwarded to the Engine."""
    status, said = await rig.call(
        "POST", "/networks/create", {"name": "x", "driver": "overlay", "ATTACHABLE": True}
    )
    assert (status, network_named(rig, "x").id, network_named(rig, "x").view.attachable) == (
        201,
        said["Id"],
        True,
    )


async def test_ignored_options_produce_warnings(rig: Rig) -> None:
    body = {"Name": "x", "Driver": "overlay", "Options": {"odd": "1"}}
    _, said = await rig.call("POST", "/networks/create", body)
    assert "unknown overlay driver option odd" in said["Warning"]


@pytest.mark.parametrize(
    ("body", "status", "text"),
    [
        ({"Name": "back"}, 409, "network with name back already exists"),
        ({"Name": "BACK"}, 409, "network with name BACK already exists"),
        ({"Name": "host"}, 403, "operation is not permitted on predefined host network"),
        ({"Name": "bridge"}, 403, "operation is not permitted on predefined bridge network"),
        ({"Name": ""}, 400, "rpc error: code = InvalidArgument desc = meta: name must be provided"),
        ({"Name": "a.b"}, 400,
         "rpc error: code = InvalidArgument desc = name must be valid as a DNS name component"),
        ({"Name": 5}, 400, "Expected `str`, got `int` - at `$.Name`"),
        ({"Name": "x", "Ingress": True}, 409, "is already present: remove it first"),
        ({"Name": "x", "ConfigOnly": True}, 501, "config-only networks are only supported with node-local drivers"),
        ({"Name": "x", "IPAM": {"Config": [{"Subnet": "10.255.128.0/24"}]}}, 400,
         "subnet 10.255.128.0/24 overlaps 10.255.128.0/18, which is in use: choose another subnet"),
        ({"Name": "web"}, 409, "network with name web already exists"),
    ],
)  # fmt: skip
async def test_invalid_create_is_rejected(rig: Rig, body: dict[str, Any], status: int, text: str) -> None:
    await create(rig)
    rig.engine.networks["web"] = local("web")  # a local network takes the name on this node
    before = rig.control.current
    got, said = await error(rig, "POST", "/networks/create", {"Driver": "overlay", **body})
    assert got == status
    assert text in said
    assert rig.control.current is before


async def test_cluster_and_local_networks_share_namespace(rig: Rig) -> None:
    await create(rig)
    status, text = await error(rig, "POST", "/networks/create", {"Name": "back", "Driver": "bridge"})
    assert (status, text) == (409, "network with name back already exists")
    assert not any("/networks/create" in head for head in rig.engine.heads)


async def stopping_task(rig: Rig) -> Task:
    """Return a task on network `back` whose service was removed and which has not stopped yet."""
    await create(rig)
    on = {"ContainerSpec": {"Image": "x"}, "Networks": [{"Target": "back"}]}
    service = await rig.create(TaskTemplate=on, Mode={"Replicated": {"Replicas": 1}})
    [task] = rig.control.current.tasks_of(service)
    stopping = replace(task, desired=TaskState.REMOVE)
    rig.control.evolve([Delete("service", service, "test"), Put(stopping)])
    return stopping


async def test_removal_returns_at_once_and_frees_subnet_after_tasks_stop(
    rig: Rig, monkeypatch: pytest.MonkeyPatch
) -> None:
    """`docker stack rm` removes the services and then their networks, and `stack deploy` may follow."""
    await stopping_task(rig)
    monkeypatch.setattr(rig.control, "settle", lambda: None)  # which would stop the task
    old = network_named(rig, "back")
    assert await rig.call("DELETE", "/networks/back") == (204, None)
    assert "back" not in await listed(rig)
    assert (await rig.call("GET", f"/networks/{old.id}"))[0] == 404
    assert await create(rig) != old.id
    body = {"Name": "same", "Driver": "overlay", "IPAM": {"Config": [{"Subnet": old.subnets[0].subnet}]}}
    creation = asyncio.ensure_future(rig.call("POST", "/networks/create", body))
    await asyncio.sleep(0.1)
    assert not creation.done()
    rig.control.stop_unwanted()
    assert (await creation)[0] == 201
    assert old.id not in rig.control.current.networks


async def test_removal_wait_for_down_node_times_out(rig: Rig, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("swarmpy.api.resources.networks.TASK_STOP_TIMEOUT", 0.2)
    task = await stopping_task(rig)
    node = rig.control.current.nodes[task.node_id]
    rig.control.evolve([Put(replace(node, status=replace(node.status, state=NodeState.DOWN)))])
    status, said = await error(rig, "DELETE", "/networks/back")
    assert (status, f"is in use by task {task.id} on node " in said) == (400, True)


async def test_removal_waits_for_containers_that_were_just_removed(
    rig: Rig, monkeypatch: pytest.MonkeyPatch
) -> None:
    """`docker rm -f shell && docker network rm back`: the node releases the attachment a moment later."""
    key = await create(rig, Attachable=True)
    body = {"Image": "x", "HostConfig": {"NetworkMode": "back"}}
    assert (await rig.call("POST", "/containers/create?name=shell", body))[0] == 201
    service = await rig.create(
        TaskTemplate={"ContainerSpec": {"Image": "x"}, "Networks": [{"Target": "back"}]}
    )
    async with asyncio.timeout(DETACH_TIMEOUT / 2):  # in use by a service anyway
        assert f"is in use by service {service}" in (await error(rig, "DELETE", "/networks/back"))[1]
    await rig.call("DELETE", f"/services/{service}")
    removal = asyncio.ensure_future(rig.call("DELETE", "/networks/back"))
    await asyncio.sleep(0.1)
    assert not removal.done()
    (standalone,) = rig.control.current.standalone_containers
    await rig.local.detach(standalone.id)
    assert await asyncio.wait_for(removal, 5) == (204, None)

    key = await create(rig, Attachable=True)
    assert (await rig.call("POST", "/containers/create?name=shell", body))[0] == 201
    monkeypatch.setattr("swarmpy.api.resources.networks.DETACH_TIMEOUT", 0.1)
    status, text = await error(rig, "DELETE", "/networks/back")
    assert (status, f"network {key} is in use by container shell on node" in text) == (400, True)


async def test_removal(rig: Rig) -> None:
    key = await create(rig)
    service = await rig.create(
        TaskTemplate={"ContainerSpec": {"Image": "x"}, "Networks": [{"Target": "back"}]}
    )
    assert await error(rig, "DELETE", "/networks/back") == (
        400, f"rpc error: code = FailedPrecondition desc = network {key} is in use by service {service}",
    )  # fmt: skip
    assert (await rig.call("DELETE", f"/services/{service}"))[0] == 200
    assert await rig.call("DELETE", "/v1.41/networks/back") == (204, None)
    assert await error(rig, "DELETE", "/networks/back") == (404, "network back not found")
    assert await error(rig, "GET", f"/networks/{key}") == (404, f"network {key} not found")


async def test_ingress_cannot_be_removed_while_in_use(rig: Rig) -> None:
    service = await rig.create(EndpointSpec={"Ports": [{"TargetPort": 80}]})
    ingress = network_named(rig, "ingress").id
    assert await error(rig, "DELETE", "/networks/ingress") == (
        400, f"rpc error: code = FailedPrecondition desc = ingress network {ingress} cannot be removed because "
        f"service {service} depends on it",
    )  # fmt: skip
    await rig.call("DELETE", f"/services/{service}")
    assert (await rig.call("DELETE", "/networks/ingress"))[0] == 204
    status, text = await error(rig, "POST", "/services/create", {
        "Name": "b", "TaskTemplate": {"ContainerSpec": {"Image": "x"}}, "EndpointSpec": {"Ports": [{"TargetPort": 80}]},
    })  # fmt: skip
    assert (status, "no ingress network is present" in text) == (400, True)


async def test_names_ids_and_prefixes(rig: Rig) -> None:
    key = await create(rig, "back")
    await create(rig, key[:5])  # a name that is a prefix of another network's ID
    for reference, found in (
        ("back", "back"), (key, "back"), (key[:7], "back"), (key[:5], key[:5]),
    ):  # fmt: skip
        for query in ("", "?scope=swarm"):
            status, shown = await rig.call("GET", f"/networks/{reference}{query}")
            assert (status, shown["Name"]) == (200, found)
    assert await error(rig, "DELETE", "/networks/BACK") == (404, "network BACK not found")


async def test_scopes(rig: Rig) -> None:
    await create(rig)
    rig.engine.networks["web"] = local("web")
    assert (await rig.call("GET", "/networks/web"))[1]["Id"] == HEX
    status, message = await error(rig, "GET", "/networks/web?scope=swarm")
    assert (status, message.startswith("network web not found"), "-d overlay" in message) == (404, True, True)
    assert (await rig.call("GET", "/networks/web?scope=local"))[0] == 200
    assert await error(rig, "GET", "/networks/back?scope=local") == (404, "network back not found")
    rig.engine.networks["back"] = local("back", "cd" * 32, **{NETWORK_LABEL: network_named(rig, "back").id})
    assert await error(rig, "GET", "/networks/back?scope=local") == (404, "network back not found")


# ------------------------------------------------------------ cluster and local networks


async def test_backing_network_is_shown_as_cluster_network(rig: Rig) -> None:
    key = await create(rig, Labels={"a": "b"})
    below = local("back", HEX, **{NETWORK_LABEL: key})
    below["Containers"] = {"c1": {"Name": "web.1.x"}}
    rig.engine.networks = {"back": below, "bridge": local("bridge", "cd" * 32)}
    assert await listed(rig) == ["back", "bridge", "ingress"]
    for reference in ("back", key, HEX):  # including the Engine's ID, which containers show
        status, shown = await rig.call("GET", f"/networks/{reference}")
        assert (status, shown["Id"], shown["Scope"]) == (200, key, "swarm")
        assert (shown["Labels"], shown["Containers"]) == ({"a": "b"}, below["Containers"])
    assert (await rig.call("DELETE", f"/networks/{HEX}"))[0] == 204
    assert rig.control.current.network_named("back") is None
    assert "back" in rig.engine.networks  # the agent removes it


async def test_local_network_with_same_name_adds_no_containers(rig: Rig) -> None:
    await create(rig)
    rig.engine.networks["back"] = {**local("back"), "Containers": {"c1": {}}}
    assert (await rig.call("GET", "/networks/back"))[1]["Containers"] == {}


async def test_filters(rig: Rig) -> None:
    key = await create(rig, "back", Labels={"a": "b"})
    await create(rig, "front")
    rig.engine.networks["bridge"] = local("bridge")
    own = "bridge"  # the fake Engine does not filter, so this is always listed
    assert await listed(rig, name=["ac"]) == sorted(["back", own])
    assert await listed(rig, name=["back", "front"]) == sorted(["back", "front", own])
    assert await listed(rig, id=[key[:6]]) == sorted(["back", own])
    assert await listed(rig, label=["a"]) == sorted(["back", own])
    assert await listed(rig, label=["a=c"]) == [own]
    assert await listed(rig, driver=["overlay"], name=["ingress"]) == sorted(["ingress", own])
    assert await listed(rig, driver=["bridge"]) == [own]
    assert await listed(rig, scope=["local"]) == [own]
    assert await listed(rig, type=["builtin"]) == [own]
    assert await listed(rig, type=["custom"], scope=["swarm"]) == sorted(["ingress", "back", "front", own])
    await rig.create(TaskTemplate={"ContainerSpec": {"Image": "x"}, "Networks": [{"Target": "back"}]})
    assert await listed(rig, dangling=["true"]) == sorted(["front", own])
    assert await listed(rig, dangling=["0"]) == sorted(["ingress", "back", own])
    status, text = await error(rig, "GET", f"/networks?filters={quote(json.dumps({'x': ['y']}))}")
    assert (status, text) == (400, "Invalid filter 'x'")


async def test_list_omits_containers_and_works_without_engine(rig: Rig) -> None:
    await create(rig)
    status, found = await rig.call("GET", "/networks")
    assert [item["Containers"] for item in found] == [None, None]
    await rig.engine.stop()
    status, said = await rig.call("GET", "/networks")
    assert (status, "Engine" in said["message"]) == (503, True)
    assert (await rig.call("GET", "/networks/back"))[0] == 200
    assert (await rig.call("DELETE", "/networks/back"))[0] == 204


async def test_verbose_inspect_shows_services_and_peers(rig: Rig) -> None:
    await create(rig, Attachable=False)
    service = await rig.create(
        TaskTemplate={"ContainerSpec": {"Image": "x"}, "Networks": [{"Target": "back", "Aliases": ["www"]}]},
        EndpointSpec={"Ports": [{"TargetPort": 80, "PublishedPort": 8080}]},
    )
    status, shown = await rig.call("GET", "/networks/back?verbose=true")
    entry = shown["Services"]["web"]
    assert (status, entry["VIP"], entry["Ports"]) == (200, "10.0.1.2", [])
    tasks = rig.control.current.tasks_of(service)
    assert {(item["Name"], item["EndpointID"]) for item in entry["Tasks"]} == {(t.name, t.id) for t in tasks}
    nodes = {rig.control.current.nodes[task.node_id].vtep for task in tasks}
    assert {item["Info"]["Host IP"] for item in entry["Tasks"]} == nodes
    assert {item["IP"] for item in shown["Peers"]} == nodes
    _, mesh = await rig.call("GET", "/networks/ingress?verbose=1")
    assert mesh["Services"]["web"]["Ports"] == ["Target: 80, Publish: 8080"]
    assert len(mesh["Peers"]) == 3
    assert "Services" not in (await rig.call("GET", "/networks/back"))[1]
    status, text = await error(rig, "GET", "/networks/back?verbose=maybe")
    assert (status, "verbose" in text) == (400, True)


async def test_services_and_tasks_show_attachments(rig: Rig) -> None:
    key = await create(rig)
    service = await rig.create(
        TaskTemplate={"ContainerSpec": {"Image": "x"}, "Networks": [{"Target": "back"}]},
        EndpointSpec={
            "Ports": [{"TargetPort": 80}, {"TargetPort": 53, "Protocol": "udp", "PublishedPort": 53}]
        },
    )
    _, shown = await rig.call("GET", "/services/web")
    assert shown["Spec"]["TaskTemplate"]["Networks"] == [{"Target": key}]
    assert [item["PublishedPort"] for item in shown["Endpoint"]["Ports"]] == [30000, 53]
    assert "PublishedPort" not in shown["Spec"]["EndpointSpec"]["Ports"][0]
    vips = {item["NetworkID"]: item["Addr"] for item in shown["Endpoint"]["VirtualIPs"]}
    assert set(vips) == {key, network_named(rig, "ingress").id}
    assert vips[key] == "10.0.1.2/24"
    _, tasks = await rig.call("GET", f"/tasks?filters={quote(json.dumps({'service': [service]}))}")
    places = [[item["Network"]["Spec"]["Name"] for item in task["NetworksAttachments"]] for task in tasks]
    assert places == [["ingress", "back"]] * 2
    addresses = [item["Addresses"] for task in tasks for item in task["NetworksAttachments"]]
    assert [len(address) for address in addresses] == [1] * 4
    assert sorted(addresses)[:2] == [["10.0.1.3/24"], ["10.0.1.4/24"]]


# ------------------------------------------------------------ pruning


async def test_prune(rig: Rig) -> None:
    await create(rig, "back")
    await create(rig, "idle1", Labels={"keep": ""})
    await create(rig, "idle2")
    await rig.create(TaskTemplate={"ContainerSpec": {"Image": "x"}, "Networks": [{"Target": "back"}]})
    unwanted = quote(json.dumps({"label!": {"keep": True}}))
    assert await rig.call("POST", f"/v1.41/networks/prune?filters={unwanted}") == (
        200, {"NetworksDeleted": ["idle", "idle2"]},
    )  # fmt: skip
    asked = rig.engine.heads[-1].split(" ")[1]
    path, _, said = unquote(asked).partition("?filters=")
    assert (path, json.loads(said)) == (
        "/v1.41/networks/prune",
        {"label!": {"keep": True, NETWORK_LABEL: True}},
    )
    until = quote(json.dumps({"until": ["24h"]}))
    assert (await rig.call("POST", f"/networks/prune?filters={until}"))[1] == {"NetworksDeleted": ["idle"]}
    assert (await rig.call("POST", "/networks/prune"))[1] == {"NetworksDeleted": ["idle", "idle1"]}
    assert {network.name for network in rig.control.current.networks} == {"ingress", "back"}


# ------------------------------------------------------------ events


async def test_events(rig: Rig) -> None:
    reply = await rig.session.get("http://d/events")
    attributes = {"name": "back", "type": "swarmpy", "container": "c1"}
    for action in (
        "create",
        "connect",
        "disconnect",
        "destroy",
    ):  # events of the backing network are hidden
        event = {"Type": "network", "Action": action, "Actor": {"ID": HEX, "Attributes": attributes}}
        await rig.engine.events.put(json.dumps(event).encode() + b"\n")
    own = {"Type": "network", "Action": "create",
           "Actor": {"ID": HEX, "Attributes": {"name": "swarmpy", "type": "bridge"}}}  # fmt: skip
    await rig.engine.events.put(json.dumps(own).encode() + b"\n")
    assert json.loads(await reply.content.readline()) == own
    key = await create(rig)
    first = json.loads(await reply.content.readline())
    service = await rig.create(
        TaskTemplate={"ContainerSpec": {"Image": "x"}, "Networks": [{"Target": "back"}]}
    )
    await rig.call("DELETE", f"/services/{service}")
    await rig.call("DELETE", "/networks/back")
    seen = [first]
    while seen[-1]["Action"] != "remove" or seen[-1]["Type"] != "network":
        seen.append(json.loads(await reply.content.readline()))
    reply.close()
    networks = [item for item in seen if item["Type"] == "network"]
    assert [(network["Action"], network["scope"], network["Actor"]) for network in networks] == [
        (action, "swarm", {"ID": key, "Attributes": {"name": "back"}}) for action in ("create", "remove")
    ]  # allocating addresses is not a network update


# ------------------------------------------------------------ node states


async def test_on_a_worker(rig: Rig) -> None:
    key = network_named(rig, "ingress").id
    rig.local.become("active")
    rig.engine.networks = {
        "back": local("back", HEX, **{NETWORK_LABEL: key, "a": "b"}) | {"Driver": "swarmpy"}, "bridge": local("bridge", "cd" * 32),
    }  # fmt: skip
    _, found = await rig.call("GET", "/networks")
    assert [(item["Name"], item["Id"], item["Scope"], item["Driver"]) for item in found] == [
        ("back", key, "swarm", "overlay"), ("bridge", "cd" * 32, "local", "bridge"),
    ]  # fmt: skip
    for asked in ({"driver": ["overlay"]}, {"scope": ["swarm"]}, {"label": ["a=b"]}, {"id": [key[:12]]}):
        # The fake Engine does not filter.
        assert await listed(rig, **asked) == ["back", "bridge"]
    for asked in ({"driver": ["bridge"]}, {"scope": ["local"]}, {"label": [NETWORK_LABEL]}, {"id": [HEX]}):
        assert await listed(rig, **asked) == ["bridge"]
    _, shown = await rig.call("GET", "/networks/back")
    assert (shown["Id"], shown["Scope"], shown["Labels"]) == (key, "swarm", {"a": "b"})
    for method, path, body in (
        ("POST", "/networks/create", {"Name": "x", "Driver": "overlay"}), ("DELETE", "/networks/back", None),
    ):  # fmt: skip
        status, text = await error(rig, method, path, body)
        assert (status, "Worker nodes can't be used to view or modify cluster state" in text) == (503, True)
    assert "back" in rig.engine.networks
    assert (await rig.call("DELETE", "/networks/bridge"))[0] == 204
    assert (await rig.call("POST", "/networks/prune"))[1] == {"NetworksDeleted": ["idle"]}


async def test_outside_a_cluster(rig: Rig) -> None:
    rig.local.become("inactive")
    rig.engine.networks["bridge"] = local("bridge")
    assert await listed(rig) == ["bridge"]
    status, text = await error(rig, "POST", "/networks/create", {"Name": "x", "Driver": "overlay"})
    assert status == 500
    assert text == (
        'This node is not a swarm manager. Use "docker swarm init" or "docker swarm join" to connect this node to '
        "swarm and try again."
    )
    assert (await rig.call("POST", "/networks/create", {"Name": "x", "Driver": "bridge"}))[0] == 201


async def test_without_a_leader(rig: Rig) -> None:
    rig.control.broken = NO_LEADER
    for method, path, body in (
        ("GET", "/networks", None), ("GET", "/networks/back", None), ("DELETE", "/networks/back", None),
        ("POST", "/networks/create", {"Name": "x", "Driver": "overlay"}),
    ):  # fmt: skip
        status, text = await error(rig, method, path, body)
        assert (status, text) == (503, "The swarm does not have a leader.")


# ------------------------------------------------------------ address pools


async def test_pools_can_be_added(rig: Rig) -> None:
    add = ("POST", "/swarmpy/v1/address-pools")
    assert (await rig.call(*add, {"Add": ["172.30.1.9/16"]}))[0] == 200
    assert (await rig.call("GET", "/swarm"))[1]["DefaultAddrPool"] == ["10.0.0.0/8", "172.30.0.0/16"]
    for pools, text in (
        (["10.9.0.0/16"], "address pool 10.9.0.0/16 overlaps 10.0.0.0/8"),
        (["172.31.0.0/16", "172.31.5.0/24"], "address pool 172.31.5.0/24 overlaps 172.31.0.0/16"),
        (["nope"], "invalid address pool 'nope'"),
        ([], "no address pool specified"),
    ):
        status, said = await error(rig, *add, {"Add": pools})
        assert (status, text in said) == (400, True), said
    assert (await rig.call("GET", "/swarm"))[1]["DefaultAddrPool"] == ["10.0.0.0/8", "172.30.0.0/16"]
    rig.local.become("active")
    assert (await rig.call(*add, {"Add": ["172.29.0.0/16"]}))[0] == 503


async def test_service_attaches_to_node_local_networks(rig: Rig) -> None:
    rig.engine.networks["host"] = local("host")
    status, found = await rig.call("GET", "/networks/host?scope=swarm")
    assert (status, found["Id"], found["Name"], found["Scope"]) == (200, "host", "host", "swarm")
    spec = {"Name": "exporter", "TaskTemplate": {
        "ContainerSpec": {"Image": "web:1"}, "Networks": [{"Target": found["Id"]}]}}  # fmt: skip
    status, made = await rig.call("POST", "/services/create", spec)
    assert status == 201, made
    status, shown = await rig.call("GET", f"/services/{made['ID']}")
    assert shown["Spec"]["TaskTemplate"]["Networks"] == [{"Target": "host"}]
    assert (await error(rig, "GET", "/networks/none?scope=swarm"))[0] == 404


@pytest.mark.parametrize("beginnings", [1, 2])
async def test_local_name_takes_precedence_over_id_prefix(rig: Rig, beginnings: int) -> None:
    """`network rm db` must not remove an overlay network whose ID starts with db."""
    for number in range(beginnings):
        rig.control.evolve([Put(Network(id=f"db{number}".ljust(25, "x"), name=f"back{number}", spec="{}"))])
    rig.engine.networks["db"] = local("db")
    assert (await rig.call("GET", "/networks/db"))[1]["Id"] == HEX
    assert (await rig.call("DELETE", "/networks/db"))[0] == 204
    assert (rig.engine.networks, network_named(rig, "back0").name) == ({}, "back0")
    assert (await rig.call("GET", "/networks/db0"))[1]["Name"] == "back0"


@pytest.mark.parametrize(
    ("asked", "found"),
    [
        ("^back$", ["back"]),
        ("^back", ["back", "back.end"]),
        ("back$", ["back", "my-back"]),
        ("back", ["back", "back.end", "my-back"]),
        ("^back.end$", ["back.end"]),
        ("^$", []),
    ],
)
async def test_name_filter_supports_anchors(rig: Rig, asked: str, found: list[str]) -> None:
    for number, name in enumerate(("back", "back.end", "my-back")):
        rig.control.evolve([Put(Network(id=str(number).ljust(25, "x"), name=name, spec="{}"))])
    assert await listed(rig, name=[asked]) == found
