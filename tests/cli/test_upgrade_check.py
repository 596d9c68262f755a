"""What the CLI says before an upgrade, against a real API server."""

import asyncio
import json
import re

import pytest
from msgspec.structs import replace

from swarmpy.cli import upgrade_check
from swarmpy.client.api import Client
from swarmpy.host.versions import PREVIOUS_RELEASE
from swarmpy.model import new_defaults
from swarmpy.model.commands import CreateService
from swarmpy.model.labels import ROUTES_LABEL
from swarmpy.model.labels.settings import SETTINGS
from swarmpy.model.labels.volumes import IMAGE_PATH_LABEL
from swarmpy.model.lifecycle import NodeState
from swarmpy.plan import levels
from swarmpy.plan.cluster.defaults import adopt
from swarmpy.state.changes import Put
from tests.api.conftest import rig  # noqa: F401  a fixture
from tests.backup.command_line import api_fixture, run
from tests.plan.harness import spec
from tests.plan.volumes.harness import mount, stateful

__all__ = ["api_fixture", "run"]

UNSET = {setting.field: type(setting.parse(setting.default))() for setting in SETTINGS}
ALL = [setting.flag for setting in SETTINGS]
BIND = {"Type": "bind", "Source": "/srv/files", "Target": "/files"}
FROM_IMAGE = {"Source": "0a1b", "Target": "/data", "VolumeOptions": {"Labels": {IMAGE_PATH_LABEL: "/data"}}}


def set_cluster(api, **fields):
    api.control.evolve([Put(replace(api.control.current.cluster, **(UNSET | fields)))])


def ask(api, function):
    return asyncio.to_thread(function, Client(f"unix://{api.socket}").get)


def advice(text):
    return re.findall(r"To keep the old value: swarmpy swarm update --(\S+) (\S+)", text)


def test_the_cli_knows_the_previous_release():
    assert levels.VERSIONS[levels.PREVIOUS_LEVEL] == PREVIOUS_RELEASE


@pytest.mark.parametrize(
    ("fields", "unchanged"),
    [
        ({}, ()),
        ({"disk_threshold": 70, "history_bytes": 1 << 25}, ("disk-threshold", "history")),
        ({"volume_affinity": "auto"}, ("volume-affinity", "disk-threshold", "log-rotation")),
        ({"spec": json.dumps({"Labels": {"io.swarmpy.volume-affinity": "auto"}})}, ("volume-affinity",)),
    ],
)
async def test_only_the_settings_that_will_change_are_listed(api, fields, unchanged):
    set_cluster(api, **fields)
    text = "\n".join(await ask(api, upgrade_check.upgrade_notice))
    assert [flag for flag, _ in advice(text)] == [flag for flag in ALL if flag not in unchanged]
    api.control.evolve([Put(adopt(api.control.current.cluster))])
    if "spec" not in fields:
        assert await ask(api, upgrade_check.upgrade_notice) == []


async def test_a_restore_lists_them_until_its_advice_has_been_followed(api, run):
    async def listed():
        assert (await run("backup", "-q", "--passphrase-file", "key", "out"))[0] == 0
        return advice((await run("restore", "--dry-run", "--passphrase-file", "key", "out"))[1])

    set_cluster(api)
    commands = await listed()
    assert [flag for flag, _ in commands] == ALL
    assert (await run("swarm", "update", *(f"--{flag}={value}" for flag, value in commands)))[0] == 0
    assert (await listed(), await ask(api, upgrade_check.upgrade_notice)) == ([], [])


@pytest.mark.parametrize(
    ("version", "state", "is_refused"),
    [("0.6.0", NodeState.READY, True), ("0.6.0", NodeState.DOWN, False), ("0.7.0", NodeState.READY, False)],
)
async def test_an_older_node_prevents_an_upgrade_unless_it_is_down(api, version, state, is_refused):
    for node in api.control.current.nodes:
        description = replace(node.description, swarmpy_version=version)
        api.control.evolve(
            [Put(replace(node, description=description, status=replace(node.status, state=state)))]
        )
    assert set((await ask(api, upgrade_check.older_nodes)).values()) == ({version} if is_refused else set())


async def test_the_services_that_will_wait_are_listed_until_the_managers_are_upgraded(api):
    await api.control.submit(CreateService(id="files", spec=stateful("files", mounts=[BIND])))
    await api.control.submit(CreateService(id="web", spec=spec("web")))
    for version, listed in ((PREVIOUS_RELEASE, ["  files"]), (levels.VERSION, [])):
        for node in api.control.current.nodes:
            description = replace(node.description, swarmpy_version=version)
            api.control.evolve([Put(replace(node, description=description))])
        lines = await ask(api, upgrade_check.upgrade_notice)
        assert [line for line in lines if line in ("  files", "  web")] == listed


@pytest.mark.parametrize(
    ("configured", "listed"),
    [
        (None, ["data on w1: 1MiB", f"{'a' * 64} on w1: 1MiB", "/srv/files on w1: 11GiB, so it is left out"]),
        ({"exclude": ["/srv/*"]}, [f"{'a' * 64} on w1: 1MiB"]),
    ],
)
def test_what_snapshots_will_newly_store_is_listed_with_its_size(configured, listed):
    common = {"node": {"id": "n"}, "size": 1 << 20, "driver": "local", "moved_to": "", "labels": {}}
    users = {"data": ["db"], "a" * 64: ["app"], "b" * 64: []}
    mounts = [BIND, BIND | {"Source": "/srv/conf", "ReadOnly": True}, BIND | {"Source": "/var/log"}]
    task = {"Slot": 1, "NodeID": "n", "Status": {"State": "running"}}
    replies = {
        "/nodes": [{"ID": "n", "Description": {"Hostname": "w1", "SwarmpyVersion": PREVIOUS_RELEASE}}],
        "/swarmpy/v1/snapshot-settings": {"settings": configured},
        "/swarmpy/v1/volumes?size=1": {
            "volumes": [common | {"name": name, "services": services} for name, services in users.items()]
        },
        "/tasks": [task | {"Spec": {"ContainerSpec": {"Mounts": mounts}}}],
    }
    lines = upgrade_check.snapshot_notice(replies.__getitem__, lambda _node, _path: 11 << 30)
    assert [line.strip().removesuffix(" until you include it") for line in lines[3:-2]] == listed


@pytest.mark.parametrize(
    ("text", "under_auto", "under_preferred"),
    [
        (stateful(), False, True),
        (stateful(replicas=2), False, False),
        (stateful(replicas=2, mounts=[mount("data-{{.Task.Slot}}")]), False, True),
        (stateful(mounts=[BIND]), True, True),
        (stateful(mounts=[BIND, mount()]), False, True),
        (stateful(mounts=[BIND], affinity="preferred"), True, True),
        (stateful(mounts=[BIND], affinity="none"), False, False),
        (stateful(mounts=[BIND], template={"Placement": {"Constraints": ["node.id==a"]}}), False, False),
        (stateful(mounts=[BIND], Mode={"ReplicatedJob": {}}), False, False),
        (stateful(mounts=[BIND | {"ReadOnly": True}]), False, False),
        (stateful(mounts=[BIND | {"Source": "/var/run/docker.sock"}]), False, False),
        (stateful(mounts=[mount(driver="ebs")]), True, True),
        (stateful(mounts=[FROM_IMAGE]), True, True),
        (stateful(mounts=[FROM_IMAGE], image="redis:7"), False, False),
        (spec("db", image="registry:5000/postgres:17"), True, True),
        (spec("web"), False, False),
    ],
)
def test_which_services_begin_to_wait(text, under_auto, under_preferred):
    raw = json.loads(text)
    waits = [
        new_defaults.waits_from_now(raw, raw["TaskTemplate"], old, "auto") for old in ("auto", "preferred")
    ]
    assert waits == [under_auto, under_preferred]


def test_the_services_that_each_setting_concerns_are_named():
    back = {"Networks": [{"Target": "back"}]}
    specs = [
        {"Name": "site", "Labels": {ROUTES_LABEL: "a.test"}, "TaskTemplate": back},
        {"Name": "api", "EndpointSpec": {"Ports": [{"TargetPort": 80}]}, "TaskTemplate": back},
        {
            "Name": "db",
            "EndpointSpec": {"Ports": [{"PublishMode": "host"}]},
            "TaskTemplate": {
                "LogDriver": {"Name": "local"},
                "Resources": {"Reservations": {"MemoryBytes": 1}},
            },
        },
    ]

    def concerned():
        return {
            row["flag"]: row["services"] for row in new_defaults.find({}, UNSET, specs) if row["services"]
        }

    assert concerned() == {
        "log-rotation": ["api", "site"],
        "memory-guard": ["api", "site"],
        "replace-ejected": ["site"],
    }
    specs[1]["TaskTemplate"] = {"Networks": None}
    assert concerned()["ingress-isolation"] == ["api", "site"]
