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
from swarmpy.model.labels import ROUTES_LABEL
from swarmpy.model.labels.settings import SETTINGS
from swarmpy.model.lifecycle import NodeState
from swarmpy.plan import levels
from swarmpy.plan.cluster.defaults import adopt
from swarmpy.state.changes import Put
from tests.api.conftest import rig  # noqa: F401  a fixture
from tests.backup.command_line import api_fixture, run

__all__ = ["api_fixture", "run"]

UNSET = {setting.field: type(setting.parse(setting.default))() for setting in SETTINGS}
ALL = [setting.flag for setting in SETTINGS]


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
    [
        ("0.7.0", NodeState.READY, True),
        ("0.7.0", NodeState.DOWN, False),
        (PREVIOUS_RELEASE, NodeState.READY, False),
    ],
)
async def test_an_older_node_prevents_an_upgrade_unless_it_is_down(api, version, state, is_refused):
    for node in api.control.current.nodes:
        description = replace(node.description, swarmpy_version=version)
        api.control.evolve(
            [Put(replace(node, description=description, status=replace(node.status, state=state)))]
        )
    assert set((await ask(api, upgrade_check.older_nodes)).values()) == ({version} if is_refused else set())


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
