"""Swarm membership endpoints, /info, /_ping, and errors on non-managers."""

import asyncio
import gc
import json

import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from swarmpy import __version__
from swarmpy.api import filters, request
from swarmpy.api.context import shielded
from swarmpy.api.errors import HttpError
from swarmpy.model.errors import FailedPrecondition, InvalidArgument
from swarmpy.ports import InitRequest, JoinRequest
from tests.api.conftest import Rig
from tests.api.fakes import NO_LEADER


async def test_init_and_join_reach_the_node(rig: Rig) -> None:
    rig.local.become("inactive")
    wish = {
        "ListenAddr": "0.0.0.0:2377",
        "AdvertiseAddr": "eth0",
        "Spec": {"CAConfig": {"NodeCertExpiry": 7200000000000}},
        "Availability": "drain",
        "DefaultAddrPool": ["10.64.0.0/12"],
        "SubnetSize": 26,
        "DataPathAddr": "eth1",
        "DataPathPort": 5000,
    }
    status, node = await rig.call("POST", "/v1.41/swarm/init", wish)
    assert (status, node) == (200, rig.local.shown.node_id)
    made = rig.local.calls[-1]
    assert isinstance(made, InitRequest)
    assert (made.advertise_address, made.availability) == ("eth0", "drain")
    assert (made.address_pools, made.subnet_size) == (("10.64.0.0/12",), 26)
    assert (made.data_path_address, made.data_path_port) == ("eth1", 5000)
    assert json.loads(made.spec) == wish["Spec"]
    rig.local.become("inactive")
    assert (await rig.call("POST", "/swarm/init", {**wish, "DefaultAddrPool": None}))[0] == 200
    assert rig.local.calls[-1].address_pools == ()  # type: ignore[attr-defined]
    rig.local.become("inactive")
    wish = {"ListenAddr": "0.0.0.0:2377", "RemoteAddrs": ["10.0.0.1:2377"], "JoinToken": "SWMTKN-x",
            "DataPathAddr": "192.0.2.7"}  # fmt: skip
    assert await rig.call("POST", "/swarm/join", wish) == (200, None)
    joined = rig.local.calls[-1]
    assert isinstance(joined, JoinRequest)
    assert joined.data_path_address == "192.0.2.7"
    assert (joined.remote_addresses, joined.token) == (("10.0.0.1:2377",), "SWMTKN-x")


async def test_field_names_are_case_insensitive(rig: Rig) -> None:
    """Go ignores case in field names, so they must take effect in any case."""
    spec = {"orchestration": {"taskhistoryretentionlimit": 9}, "labels": {"a": "b"}}
    stored = {"Orchestration": {"TaskHistoryRetentionLimit": 9}, "Labels": {"a": "b"}}
    version = (await rig.call("GET", "/swarm"))[1]["Version"]["Index"]
    assert (await rig.call("POST", f"/swarm/update?version={version}", spec))[0] == 200
    assert rig.control.current.cluster is not None
    assert json.loads(rig.control.current.cluster.spec) == stored
    rig.local.become("inactive")
    assert (await rig.call("POST", "/swarm/init", {"listenaddr": "x", "spec": spec}))[0] == 200
    made = rig.local.calls[-1]
    assert isinstance(made, InitRequest)
    assert (made.listen_address, json.loads(made.spec)) == ("x", stored)


@pytest.mark.parametrize(
    ("path", "wish", "text"),
    [
        ("init", {}, 'invalid ListenAddr "": invalid empty address'),
        ("init", {"ListenAddr": "x", "Spec": {"Name": "y"}}, 'swarm spec must be named "default"'),
        ("init", {"ListenAddr": 5}, "invalid JSON: Expected `str`, got `int` - at `$.ListenAddr`"),
        ("join", {"ListenAddr": "x"}, "at least 1 RemoteAddr is required to join"),
        ("join", {"ListenAddr": "x", "RemoteAddrs": [" "]}, 'invalid remoteAddr " ": invalid empty address'),
    ],
)
async def test_malformed_membership(rig: Rig, path: str, wish: object, text: str) -> None:
    rig.local.become("inactive")
    status, said = await rig.call("POST", f"/swarm/{path}", wish)
    assert (status, said["message"]) == (400, text)


async def test_local_node_errors_have_no_rpc_prefix(rig: Rig) -> None:
    rig.local.become("inactive")
    rig.local.error = InvalidArgument("the token is not one")
    wish = {"ListenAddr": "x", "RemoteAddrs": ["y"]}
    assert await rig.call("POST", "/swarm/join", wish) == (400, {"message": "the token is not one"})
    rig.local.become("active")
    rig.local.error = FailedPrecondition("not now")
    assert await rig.call("POST", "/swarm/leave") == (503, {"message": "not now"})


async def test_leave(rig: Rig) -> None:
    assert await rig.call("POST", "/swarm/leave?force=1") == (200, None)
    assert rig.local.calls == [("leave", True)]
    assert (await rig.call("POST", "/swarm/leave"))[1] == {"message": "This node is not part of a swarm"}


async def test_leave_completes_after_client_disconnects(rig: Rig, monkeypatch: pytest.MonkeyPatch) -> None:
    """An interrupted leave would stop the node's tasks while it still considers itself a member."""
    begun, may, over = asyncio.Event(), asyncio.Event(), asyncio.Event()

    async def leave(*, force: bool = False) -> None:
        begun.set()
        await may.wait()
        over.set()

    monkeypatch.setattr(rig.local, "leave", leave)
    asking = asyncio.create_task(rig.call("POST", "/swarm/leave?force=1"))
    await begun.wait()
    asking.cancel()
    await asyncio.wait({asking})
    await asyncio.sleep(0.1)  # let the server see the disconnect
    may.set()
    async with asyncio.timeout(2):
        await over.wait()


async def test_inspect_and_rotate(rig: Rig) -> None:
    _, swarm = await rig.call("GET", "/swarm")
    assert swarm["Spec"]["Orchestration"] == {"TaskHistoryRetentionLimit": 5}
    assert swarm["Spec"]["Dispatcher"] == {"HeartbeatPeriod": 5_000_000_000}
    spec = {**swarm["Spec"], "Orchestration": {"TaskHistoryRetentionLimit": 0}}
    path = (
        f"/swarm/update?version={swarm['Version']['Index']}&rotateWorkerToken=true&rotateManagerToken=false"
    )
    assert await rig.call("POST", path, spec) == (200, None)
    _, after = await rig.call("GET", "/swarm")
    assert after["Spec"]["Orchestration"] == {"TaskHistoryRetentionLimit": 0}
    assert after["JoinTokens"]["Worker"] != swarm["JoinTokens"]["Worker"]
    assert after["JoinTokens"]["Worker"][:60] == swarm["JoinTokens"]["Worker"][:60]  # the same CA
    assert after["JoinTokens"]["Manager"] == swarm["JoinTokens"]["Manager"]
    assert await rig.call("GET", "/swarm/unlockkey") == (200, {"UnlockKey": ""})


async def test_info(rig: Rig) -> None:
    _, info = await rig.call("GET", "/v1.41/info")
    assert info["Mine"] == "kept"
    swarm = info["Swarm"]
    assert (swarm["Nodes"], swarm["Managers"], swarm["ControlAvailable"]) == (3, 1, True)
    assert swarm["Cluster"]["ID"] == "cluster".ljust(25, "0")
    assert "SWMTKN" not in json.dumps(info)
    rig.control.broken = NO_LEADER
    _, info = await rig.call("GET", "/info")
    assert info["Swarm"]["Error"] == NO_LEADER.message
    rig.local.become("inactive")
    _, info = await rig.call("GET", "/info")
    assert info["Swarm"] == {
        "NodeID": "",
        "NodeAddr": "",
        "SwarmpyVersion": __version__,
        "LocalNodeState": "inactive",
        "ControlAvailable": False,
        "Error": "",
        "RemoteManagers": None,
    }


async def test_ping(rig: Rig) -> None:
    for method in ("GET", "HEAD"):
        async with rig.session.request(method, "http://d/_ping") as reply:
            assert reply.headers["Api-Version"] == "1.41"
            assert reply.headers["Swarm"] == "active/manager"
            assert await reply.text() == ("OK" if method == "GET" else "")


@pytest.mark.parametrize(
    ("state", "manager", "text"),
    [
        ("inactive", False, 'Use "docker swarm init" or "docker swarm join"'),
        ("active", False, "Worker nodes can't be used to view or modify cluster state."),
        ("pending", True, "Manager is being prepared or has trouble connecting to the cluster."),
        ("locked", True, "Swarm is encrypted and needs to be unlocked"),
    ],
)
async def test_not_a_manager(rig: Rig, state: str, manager: bool, text: str) -> None:
    rig.local.become(state, manager=manager)
    for path in ("/swarm", "/nodes", "/services/x", "/tasks", "/secrets", "/configs"):
        status, said = await rig.call("GET", path)
        assert (status, text in said["message"]) == (503, True), path


async def test_default_log_driver_is_rejected(rig: Rig) -> None:
    _, shown = await rig.call("GET", "/swarm")
    spec = {**shown["Spec"], "TaskDefaults": {"LogDriver": {"Name": "local", "Options": {"size": "1"}}}}
    path = f"/swarm/update?version={shown['Version']['Index']}"
    status, said = await rig.call("POST", path, spec)
    assert (status, "TaskDefaults.LogDriver" in said["message"]) == (400, True)
    assert (await rig.call("POST", path, {**spec, "TaskDefaults": {"LogDriver": None}}))[0] == 200


async def test_extension_endpoints(rig: Rig) -> None:
    await rig.create()
    _, status = await rig.call("GET", "/swarmpy/v1/status")
    assert status["cluster"]["tasks_running"] == 2
    assert status["engine"]["available"] is True
    assert (await rig.call("GET", "/swarmpy/v1/explain?ref=web"))[1] == {"reference": "web", "why": "because"}
    _, progress = await rig.call("GET", "/swarmpy/v1/services/web/progress")
    assert (progress["desired"], progress["running"], progress["leaving"]) == (2, 2, 0)


@given(
    st.text(max_size=60)
    | st.recursive(
        st.none() | st.booleans() | st.integers() | st.text(max_size=5),
        lambda inner: st.lists(inner, max_size=3) | st.dictionaries(st.text(max_size=8), inner, max_size=3),
    ).map(json.dumps)
)
def test_any_filter_is_parsed_or_rejected(text: str) -> None:
    status, found = 400, filters.Filters()
    try:
        found = filters.parse(text)
    except HttpError as error:
        status = error.status
    assert status == 400
    assert all(isinstance(value, str) for values in found.by_key.values() for value in values)
    assert found.match_labels("label", {"a": "b"}) in {True, False}


@given(st.binary(max_size=80))
def test_any_body_is_parsed_or_rejected(data: bytes) -> None:
    status, found = 400, {}
    try:
        found = request.parse_object(data)
    except HttpError as error:
        status = error.status
    assert (status, type(found)) == (400, dict)


_SHAPES = st.recursive(
    st.none() | st.booleans() | st.integers(-3, 2**65) | st.floats(allow_nan=False) | st.text(max_size=4),
    lambda inner: (
        st.lists(inner, max_size=2)
        | st.dictionaries(
            st.sampled_from(
                [
                    "Name",
                    "TaskTemplate",
                    "ContainerSpec",
                    "Image",
                    "Mode",
                    "Replicated",
                    "Resources",
                    "Limits",
                    "EndpointSpec",
                    "Ports",
                    "Mounts",
                    "Labels",
                    "Runtime",
                    "Privileges",
                ]
            ),
            inner,
            max_size=4,
        )
    ),
    max_leaves=12,
)


@settings(max_examples=60, deadline=None, suppress_health_check=[HealthCheck.function_scoped_fixture])
@given(spec=st.dictionaries(st.sampled_from(["Name", "TaskTemplate", "Mode", "EndpointSpec", "X"]), _SHAPES))
async def test_any_spec_is_admitted_or_rejected_with_message(rig: Rig, spec: object) -> None:
    status, said = await rig.call("POST", "/services/create", spec)
    assert status in {201, 400, 409, 500, 501}
    assert status == 201 or (said["message"] and "internal error" not in said["message"])


async def test_error_after_client_disconnect_is_not_logged() -> None:
    """Without a leader, abandoned requests must not each leave a traceback in the daemon log."""
    loop, told, go = asyncio.get_running_loop(), list[object](), asyncio.Event()
    loop.set_exception_handler(lambda _, context: told.append(context))

    async def work() -> None:
        await go.wait()
        raise FailedPrecondition("no leader")

    client = asyncio.create_task(shielded(work()))
    await asyncio.sleep(0)
    client.cancel()
    await asyncio.wait([client])
    go.set()
    await asyncio.sleep(0.01)
    del client
    gc.collect()
    assert told == []


async def test_a_node_with_a_last_copy_leaves_only_with_force(rig: Rig, monkeypatch) -> None:
    async def refuse(_node_id):
        raise FailedPrecondition("only node w1 has the snapshots of data")

    monkeypatch.setattr(rig.local, "hand_over", refuse)
    rig.local.become("active")
    status, reply = await rig.call("POST", "/swarm/leave")
    assert (status, reply["message"].partition(". ")[0]) == (503, "only node w1 has the snapshots of data")
    status, reply = await rig.call("POST", "/swarm/leave?force=1")
    assert status == 200
    assert "has the snapshots of data. The cluster has lost those snapshots" in reply["Warnings"][0]
