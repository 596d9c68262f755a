"""Secrets, configs and stacks through the API, with real admission and planning."""

import asyncio
import base64
import dataclasses
import json
import socket

import aiohttp
import pytest
from msgspec.structs import replace

from swarmpy.model.lifecycle import TaskState
from swarmpy.model.network.host_usage import HostPort, HostUsage
from swarmpy.model.objects import TaskStatus, UpdateStatus
from swarmpy.state.changes import Put
from swarmpy.state.serialization import load, save

LABELS = {"com.docker.stack.namespace": "s"}


def encoded(data):
    return base64.b64encode(data).decode()


def template(**container):
    return {"ContainerSpec": {"Image": "app:1", **container}}


async def in_use(rig):
    _, made = await rig.call("POST", "/secrets/create", {"Name": "pw", "Data": encoded(b"one")})
    reference = {"SecretID": made["ID"], "SecretName": "pw", "File": {"Name": "pw"}}
    await rig.create(TaskTemplate=template(Secrets=[reference]))
    return made["ID"]


def content(rig):
    state = rig.control.current
    return state.secrets[state.service_named("web").view.task_template.container.secrets[0].id].data


async def update(rig, query=""):
    _, service = await rig.call("GET", "/services/web")
    return await rig.call(
        "POST", f"/services/web/update?version={service['Version']['Index']}{query}", service["Spec"]
    )


@pytest.mark.filterwarnings("ignore:Sending a large body")
@pytest.mark.parametrize(("kind", "limit"), [("secret", 511_999), ("config", 1_023_999)])
async def test_docker_endpoints(rig, kind, limit):
    spec = {"Name": "a.b", "Labels": {"k": "v"}, "Data": encoded(b"x" * limit)}
    for bad in ({"Data": encoded(b"x" * (limit + 1))}, {"Data": ""}, {"Data": "%"}, {"Name": "-a"}):
        assert (await rig.call("POST", f"/{kind}s/create", spec | bad))[0] == 400
    assert (await rig.call("POST", f"/{kind}s/create", spec))[0] == 201
    assert (await rig.call("POST", f"/{kind}s/create", spec | {"Name": "A.b"}))[0] == 409
    _, [found] = await rig.call("GET", f"/{kind}s", params={"filters": '{"label":["k=v"],"name":["a"]}'})
    assert found["Spec"] == {key: one for key, one in spec.items() if kind == "config" or key != "Data"}

    path = f"/{kind}s/a.b/update?version={found['Version']['Index']}"
    status, said = await rig.call("POST", path, spec | {"Data": encoded(b"y")})
    assert (status, said["message"].endswith("only updates to Labels are allowed")) == (400, True)
    assert (await rig.call("POST", path, spec | {"Labels": {"k": "w"}}))[0] == 200
    assert (await rig.call("GET", f"/{kind}s/{found['ID'][:9]}"))[1]["Spec"]["Labels"] == {"k": "w"}
    assert load(save(rig.control.current)) == rig.control.current
    assert (await rig.call("DELETE", f"/{kind}s/a.b"))[0] == 204
    assert (await rig.call("GET", f"/{kind}s/a.b"))[0] == 404


async def test_revision_updates_services_and_is_kept_for_rollback(rig):
    first = await in_use(rig)
    _, said = await rig.call("POST", "/swarmpy/v1/secrets/pw/revisions", {"Data": encoded(b"two")})
    assert ([item["Name"] for item in said["Services"]], content(rig)) == (["web"], b"two")
    assert [item["ID"] for item in (await rig.call("GET", "/secrets"))[1]] == [said["ID"]]
    again = await rig.call("POST", "/swarmpy/v1/secrets/pw/revisions", {"Data": encoded(b"two")})
    assert again == (200, {"ID": said["ID"], "Services": []})

    await update(rig, "&rollback=previous")
    assert content(rig) == b"one"
    status, said = await rig.call("DELETE", "/secrets/pw")
    assert (status, said["message"].endswith("in use by the following service: web")) == (400, True)
    await rig.call("DELETE", "/services/web")
    rig.control.stop_unwanted()
    assert first not in rig.control.current.secrets


async def test_rollback_to_removed_secret_is_rejected(rig):
    await in_use(rig)
    _, service = await rig.call("GET", "/services/web")
    await rig.call(
        "POST",
        f"/services/web/update?version={service['Version']['Index']}",
        service["Spec"] | {"TaskTemplate": template()},
    )
    assert (await rig.call("DELETE", "/secrets/pw"))[0] == 204
    assert (await update(rig, "&rollback=previous"))[1]["message"].count(
        "secret not found: pw; it was removed"
    ) == 1


@pytest.mark.parametrize(
    ("file", "message"),
    [({"Name": ""}, "must name a file"), ({"Name": "/data"}, "conflicting target"), ({"Name": "a", "UID": "www"}, "must be a number"), ({"Name": "a", "Mode": 0o4755}, "invalid mode")],
)  # fmt: skip
async def test_invalid_target_is_rejected(rig, file, message):
    reference = {"SecretID": await in_use(rig), "SecretName": "pw", "File": file}
    spec = {
        "Name": "b",
        "TaskTemplate": template(Secrets=[reference], Mounts=[{"Type": "tmpfs", "Target": "/data"}]),
    }
    assert message in (await rig.call("POST", "/services/create", spec))[1]["message"]


def stack(password=b"one", port=80, other_port=81, **container):
    def service(name, published, **more):
        task = template(**more) | {"Networks": [{"Target": "s_net"}]}
        ports = [{"TargetPort": 80, "PublishedPort": published}]
        return {"Name": name, "Labels": LABELS, "TaskTemplate": task, "EndpointSpec": {"Ports": ports}}

    secrets = [{"SecretName": "s_pw", "File": {"Name": "pw"}}]
    return {
        "Networks": [{"Name": "s_net", "Driver": "overlay", "Labels": LABELS}],
        "Secrets": [{"Name": "s_pw", "Labels": LABELS, "Data": encoded(password)}],
        "Services": [service("s_a", port, Secrets=secrets, **container), service("s_b", other_port)],
    }


async def deploy(rig, body, query=""):
    status, said = await rig.call("POST", f"/swarmpy/v1/stacks/s/deploy{query}", body)
    assert status == 200, said
    return {step["name"]: step for step in said["steps"] if step["action"] != "keep"}


async def test_an_invalid_stack_changes_nothing(rig):
    before = rig.control.current
    status, said = await rig.call("POST", "/swarmpy/v1/stacks/s/deploy", stack(other_port=80))
    assert (status, said["kind"], said["name"], said["steps"]) == (400, "service", "s_b", [])
    assert rig.control.current is before


async def test_stack_does_not_take_over_foreign_object(rig):
    await rig.call("POST", "/secrets/create", {"Name": "s_pw", "Data": encoded(b"theirs")})
    status, said = await rig.call("POST", "/swarmpy/v1/stacks/s/deploy", stack())
    assert (status, "not part of this stack" in said["message"]) == (409, True)


async def test_plan_shows_changes_and_unchanged_stack_writes_nothing(rig):
    assert list(await deploy(rig, stack())) == ["s_net", "s_pw", "s_a", "s_b"]
    before = rig.control.current
    assert await deploy(rig, stack()) == {}
    planned = await deploy(rig, stack(b"two", Env=["A=1"]), "?plan=true")
    assert rig.control.current is before
    assert [item["path"] for item in planned["s_a"]["changes"]] == [
        "TaskTemplate.ContainerSpec.Env[A]",
        "TaskTemplate.ContainerSpec.Secrets[/run/secrets/pw].SecretID",
    ]
    assert (list(planned), planned["s_a"]["restarts"]) == (["s_pw", "s_a"], 1)
    assert encoded(b"two") not in json.dumps(planned)


async def test_local_volume_of_movable_task_is_a_risk(rig):
    options = {"Labels": {"com.docker.stack.namespace": "s"}}  # otherwise the volume is external
    body = stack(Mounts=[{"Type": "volume", "Source": "s_data", "Target": "/data", "VolumeOptions": options}])
    assert (await deploy(rig, body))["s_a"]["warnings"] == []
    _, report = await rig.call("GET", "/swarmpy/v1/doctor")
    [risk] = [item for item in report["findings"] if item["kind"] == "volume-affinity"]
    assert "swarmpy service update --volume-affinity auto s_a" in risk["fix"]


async def test_missing_external_network_error_has_create_command(rig):
    _, said = await rig.call("POST", "/swarmpy/v1/stacks/s/deploy", stack() | {"Networks": []})
    assert said["message"].endswith("'swarmpy network create -d overlay s_net'")


async def test_progress_reports_failure_of_earlier_spec(rig):
    key = await rig.create()
    state = rig.control.current
    failed = replace(
        state.tasks_of(key)[0], spec_version=0, status=TaskStatus(state=TaskState.REJECTED, err="no image")
    )
    rolled_back = replace(state.services[key], update=UpdateStatus(state="rollback_completed", started_at=1))
    rig.control.evolve([Put(failed), Put(rolled_back)])
    _, said = await rig.call("POST", "/swarmpy/v1/progress", {"Services": [key, "gone"]})
    assert [(item["update"]["error"], item["failures"]) for item in said["services"]] == [("no image", [])]
    rig.control.evolve([Put(replace(rolled_back, update=UpdateStatus(state="updating", started_at=2)))])
    _, said = await rig.call("POST", "/swarmpy/v1/progress", {"Services": [key]})
    assert said["services"][0]["update"]["error"] == "", "the next update has not failed"


async def test_progress_lists_port_conflicts_on_request(rig):
    key = await rig.create(EndpointSpec={"Ports": [{"TargetPort": 80, "PublishedPort": 2222}]})
    node = next(iter(rig.control.current.nodes))
    host = HostUsage(ports=(HostPort(2222, 2222, "tcp", "", "program httpd"),))
    rig.control.evolve([Put(replace(node, description=replace(node.description, host=host)))])
    _, said = await rig.call("POST", "/swarmpy/v1/progress", {"Services": [key], "Conflicts": True})
    [conflict] = said["services"][0]["conflicts"]
    assert "is also used by program httpd" in conflict


async def test_a_port_can_move_to_an_earlier_service_and_prune_removes_the_rest(rig):
    await deploy(rig, stack())
    assert list(await deploy(rig, stack(port=81, other_port=82))) == ["s_b", "s_a"]
    pruned = stack(port=82) | {"Prune": True}
    del pruned["Services"][1]
    assert {name: step["action"] for name, step in (await deploy(rig, pruned)).items()} == {
        "s_b": "remove",
        "s_a": "update",
    }


@pytest.fixture
async def read_only(rig):
    """Send requests over the socket that a task with the read-only label gets."""
    listener = socket.socket(socket.AF_UNIX)
    listener.bind(str(rig.socket.with_name("task.sock")))
    server = await asyncio.get_running_loop().create_server(
        lambda: rig.server.accept("read-only"), sock=listener
    )
    async with aiohttp.ClientSession(connector=aiohttp.UnixConnector(listener.getsockname())) as session:
        yield dataclasses.replace(rig, session=session)
    server.close()


async def test_the_read_only_api_shows_no_environment_values_or_driver_options(rig, read_only):
    log = {"LogDriver": {"Name": "splunk", "Options": {"splunk-token": "hidden"}}}
    await rig.create(TaskTemplate=template(Env=["TOKEN=hidden"]) | log)
    await update(rig)
    for path in ("/v1.41/services", "/services/web", "/tasks"):
        status, shown = await read_only.call("GET", path)
        assert (status, "TOKEN=" in json.dumps(shown), "hidden" in json.dumps(shown)) == (200, True, False)
    for path in ("/_ping", "/info", "/nodes", "/networks"):
        status, shown = await read_only.call("GET", path)
        assert (status, "SWMTKN" in json.dumps(shown)) == (200, False)


@pytest.mark.parametrize(
    "request_line",
    ["GET /swarm", "GET /v1.41/swarm/unlockkey", "GET /secrets", "GET /configs", "GET /services/web/logs",
     "GET /containers/a/archive", "GET /containers/a%2Fb/json", "GET /images/json", "GET /swarmpy/v1/net/doctor",
     "POST /services/create", "POST /containers/create", "DELETE /services/web"],
)  # fmt: skip
async def test_read_only_api_rejects_other_requests(read_only, request_line):
    assert (await read_only.call(*request_line.split()))[0] == 403
    assert [call.split()[0] for _, call in read_only.local.refusals] == request_line.split()[:1]
