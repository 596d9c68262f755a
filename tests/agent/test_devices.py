"""The agent's own enforcement of `--allow-device` and `--allow-privileged`, on real links and directories."""

import asyncio
import json
import os
import stat

import pytest

from swarmpy import daemon
from swarmpy.adapters.linux.devices import DeviceFiles
from swarmpy.agent.devices import DeviceGrants
from swarmpy.model.labels import devices
from swarmpy.model.lifecycle import TaskState
from swarmpy.model.messages import AssignedTask
from swarmpy.model.objects import DeviceAccess, TaskStatus
from swarmpy.plan.agent.tasks import reconcile
from swarmpy.plan.agent.tasks.container import TASK_LABEL
from swarmpy.plan.agent.tasks.model import Container, LocalTask, Stop, WorkerState
from swarmpy.plan.template import NodeContext
from swarmpy.ports import EngineError

PRIVILEGED = {devices.PRIVILEGED_LABEL: "true"}


def grant(patterns, text, info=None):
    async def run():
        grants = DeviceGrants(DeviceFiles(False, map(devices.parse_pattern, patterns)))
        await grants.refresh(info)
        return await grants.grant({"HostConfig": {}}, devices.parse_labels({devices.DEVICES_LABEL: text}))

    return asyncio.run(run())["HostConfig"]


def mappings(patterns, text):
    return {item["PathInContainer"]: item["PathOnHost"] for item in grant(patterns, text)["Devices"]}


@pytest.fixture
def bus(tmp_path):
    (tmp_path / "null").symlink_to("/dev/null")
    (tmp_path / "zero").symlink_to("/dev/zero")
    (tmp_path / "dev").symlink_to("/dev")
    (tmp_path / "dangling").symlink_to("/dev/no-such-device")
    (tmp_path / "file").touch()
    return tmp_path


def test_a_link_is_followed_if_it_is_named_or_its_target_is_allowed(bus):
    assert mappings([f"{bus}/null"], f"{bus}/null:/d") == {"/d": "/dev/null"}
    assert mappings([f"{bus}/*", "/dev/nul?"], f"{bus}/null:/d") == {"/d": "/dev/null"}


def test_a_directory_gives_only_its_allowed_devices(bus):
    assert mappings([str(bus), "/dev/zero"], f"{bus}:/d") == {"/d/zero": "/dev/zero"}


@pytest.mark.skipif(os.geteuid() != 0, reason="mknod needs root")
def test_devices_in_subdirectories(bus):
    (bus / "001").mkdir()
    os.mknod(bus / "001/a", stat.S_IFCHR | 0o600, os.makedev(1, 3))
    assert mappings([str(bus)], f"{bus}:/d") == {"/d/001/a": f"{bus}/001/a"}


@pytest.mark.parametrize(
    ("pattern", "device", "error"),
    [
        ("{}/*", "{}/null", "does not allow the device /dev/null, to which"),
        ("{}", "{}/null", "does not allow the device /dev/null, to which"),
        ("{}/*/null", "{}/dev/null", "does not allow the device /dev/null, to which"),
        ("{}", "{}/dev/null", "has no device"),
        ("{}", "{}/dev", "has no device"),
        ("{}", "{}/file", "has no device"),
        ("{}", "{}/dangling", "has no device"),
        ("/dev/zero", "/dev/zero/../null", "does not allow the device /dev/null:"),
        ("/dev/*", "/dev", "does not allow the device /dev:"),
        ("/dev/nul", "/dev/null", "does not allow"),
        ("*/*=*", "/dev/null", "does not allow"),
    ],
)
def test_refused_paths(bus, pattern, device, error):
    with pytest.raises(EngineError, match=error):
        grant([pattern.format(bus)], device.format(bus))


def test_cdi_follows_the_engine():
    info = {"CDISpecDirs": ["/etc/cdi"], "DiscoveredDevices": [{"Source": "cdi", "ID": "a.com/gpu=0:1"}]}
    assert grant(["a.com/gpu=*"], "a.com/gpu=0:1", info)["DeviceRequests"][0]["DeviceIDs"] == [
        "a.com/gpu=0:1"
    ]
    for engine, error in (
        (info, "has no CDI device"),
        ({"CDISpecDirs": []}, "without CDI"),
        ({}, "without CDI"),
    ):
        with pytest.raises(EngineError, match=error):
            grant(["a.com/gpu=*"], "a.com/gpu=1", engine)


@pytest.mark.parametrize("pattern", ["", "/", "/*", "/./*", "ttyUSB0", "/dev/../etc", "/dev/a,/dev/b"])
def test_daemon_refuses_a_bad_pattern(pattern, capsys):
    with pytest.raises(SystemExit, match="125"):
        daemon.parser().parse_args(["--allow-device", pattern])
    assert "--allow-device" in capsys.readouterr().err


def plan(labels, state, container="", access=None):
    template = json.dumps({"ContainerSpec": {"Image": "x", "Labels": labels}})
    assigned = AssignedTask(
        id="t", slot=1, service_id="s", service_name="s", node_id="n", template=template,
        endpoint="{}", desired=TaskState.RUNNING,
    )  # fmt: skip
    # The container has the label in every case, as if from its image.
    containers = (Container("c", container, {TASK_LABEL: "t", **PRIVILEGED}),) if container else ()
    local = LocalTask(assigned=assigned, status=TaskStatus(state=state), prepared=True)
    return reconcile.plan(1, WorkerState(NodeContext("n"), "c", {"t": local}, containers, devices=access))


@pytest.mark.parametrize(("state", "container"), [(TaskState.ASSIGNED, ""), (TaskState.READY, "created")])
def test_a_forbidden_task_is_rejected_whatever_the_scheduler_decided(state, container):
    [report] = plan(PRIVILEGED, state, container)
    assert report.status.state is TaskState.REJECTED
    assert report.status.err.endswith("--allow-privileged")


def test_a_running_task_is_stopped_only_if_the_flags_forbid_it():
    def stops(labels, access):
        return any(isinstance(action, Stop) for action in plan(labels, TaskState.RUNNING, "running", access))

    usb = {devices.DEVICES_LABEL: "/dev/ttyUSB0"}
    assert stops(PRIVILEGED, None)
    assert stops(usb, DeviceAccess(privileged=True))
    assert not stops(PRIVILEGED, DeviceAccess(privileged=True))
    assert not stops(usb, DeviceAccess(patterns=("/dev/ttyUSB0",)))  # unplugged
    assert not stops({}, None)
