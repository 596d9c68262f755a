"""Start order through the API: the write order of a stack, and what clients see of a hold."""

import asyncio
import json

from swarmpy.model.labels import NAMESPACE_LABEL, dependencies


def stack(image):
    def service(name, mode, labels):
        return {
            "Name": name,
            "Labels": {NAMESPACE_LABEL: "s", **labels},
            "Mode": {mode: {}},
            "TaskTemplate": {"ContainerSpec": {"Image": image}},
        }

    return {
        "Services": [
            service("app", "Replicated", {dependencies.LABEL: "job"}),
            service("job", "ReplicatedJob", {}),
        ]
    }


async def test_dependent_is_not_submitted_until_its_dependency_is_stored(rig, monkeypatch):
    """A stack that is too large for a release is applied step by step."""
    monkeypatch.setattr("swarmpy.features.stacks.plan.releases.steps.MAX_BYTES", 0)
    submit, events = rig.control.submit, []

    async def slow_submit(command):
        name = json.loads(command.spec)["Name"]
        events.append(f"submit {name}")
        await asyncio.sleep(0.01)
        events.append(f"store {name}")
        return await submit(command)

    monkeypatch.setattr(rig.control, "submit", slow_submit)
    for image in ("app:1", "app:2"):
        assert (await rig.call("POST", "/swarmpy/v1/stacks/s/deploy", stack(image)))[0] == 200
    assert events == ["submit job", "store job", "submit app", "store app"] * 2


async def test_held_update_has_no_current_tasks_and_hides_its_credentials(rig):
    key = await rig.create()
    _, service = await rig.call("GET", f"/services/{key}")
    spec = service["Spec"] | {"Labels": {dependencies.LABEL: "db"}}
    spec["TaskTemplate"]["ContainerSpec"]["Image"] = "nginx:2"
    auth = "eyJ1c2VybmFtZSI6ImEifQ=="
    path = f"/services/{key}/update?version={service['Version']['Index']}"
    assert (await rig.call("POST", path, spec, headers={"X-Registry-Auth": auth}))[0] == 200
    assert rig.control.current.services[key].held.auth == auth
    _, service = await rig.call("GET", f"/services/{key}")
    assert service["UpdateStatus"]["State"] == "updating"
    assert auth not in json.dumps(service)
    assert len((await rig.call("GET", "/tasks"))[1]) == 2
    assert (await rig.call("GET", "/tasks", params={"filters": '{"_up-to-date":["true"]}'}))[1] == []
    _, progress = await rig.call("POST", "/swarmpy/v1/progress", {"Services": [key]})
    assert progress["services"][0]["held"]["state"] == "blocked"
