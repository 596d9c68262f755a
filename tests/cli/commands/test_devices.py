"""Devices and privileged mode as flags, and as keys of a stack file."""

import re
from pathlib import Path

import pytest

from swarmpy.cli.commands.service.create import build_spec
from swarmpy.cli.commands.service.flags import create_flags, update_flags
from swarmpy.cli.commands.service.update import apply_update_flags
from swarmpy.cli.main import main
from swarmpy.cli.parser.definitions import CommandError
from swarmpy.compose import ComposeError, convert, load
from swarmpy.model.labels.devices import DEVICES_LABEL, FLAGS, PRIVILEGED_LABEL, RULES_LABEL
from tests.cli.parsing import parsed


def labels_of(spec):
    labels = spec["TaskTemplate"]["ContainerSpec"].get("Labels", {})
    return {key: value for key, value in labels.items() if key in FLAGS}


def test_create_and_update():
    args = ["--device", "/dev//b:r", "--device", "/dev/a:/dev/z", "--device", "a.com/gpu=0:1", "--privileged"]
    spec = build_spec(parsed(create_flags(), *args, "--device-cgroup-rule", "c 1:* r", "image"))
    assert labels_of(spec) == {
        DEVICES_LABEL: "/dev/a:/dev/z,/dev/b:/dev/b:r,a.com/gpu=0:1",
        PRIVILEGED_LABEL: "true",
        RULES_LABEL: "c 1:* r",
    }

    def update(*flags):
        apply_update_flags(spec, parsed(update_flags(), *flags))
        return labels_of(spec)

    replaced = update("--device-add", "/dev/pci-0:1:/dev/z:rwm", "--device-rm", "/dev/b")
    assert replaced[DEVICES_LABEL] == "/dev/pci-0:1:/dev/z:rwm,a.com/gpu=0:1"
    assert replaced[PRIVILEGED_LABEL] == "true"
    with pytest.raises(CommandError, match="cannot remove the device /dev/b: the service's devices are"):
        update("--device-rm", "/dev/b")
    removals = ["--device-rm", "/dev/z", "--device-rm", "a.com/gpu=0:1", "--device-cgroup-rule-rm", "c 1:* r"]
    assert update(*removals, "--privileged=false") == {}


@pytest.mark.parametrize("value", ["", "/", "sda", "/dev/a:b", "/dev/a:/b:", "/dev/a,/dev/b", "/dev/tty*"])
def test_bad_value_names_the_flag(value, capsys):
    assert main(["service", "create", "--device", value, "nginx"]) == 125
    assert '"--device" flag' in capsys.readouterr().err


def stack_of(directory, *texts):
    paths = [directory / f"{index}.yaml" for index in range(len(texts))]
    for path, text in zip(paths, texts, strict=True):
        path.write_text(
            text if text.startswith("services") else f"services:\n  a:\n    image: x\n    {text}\n"
        )
    return convert(load(list(map(str, paths)), environ={}), "s")


def test_the_documented_stack_file(tmp_path):
    page = (Path(__file__).parents[3] / "docs/how-to/devices.md").read_text()
    stack = stack_of(tmp_path, re.search("```yaml\n(.*?)```", page, re.DOTALL)[1])
    assert not stack.warnings
    assert {spec["Name"]: labels_of(spec) for spec in stack.services} == {
        "s_zigbee": {
            DEVICES_LABEL: "/dev/dri:/dev/dri:rw,/dev/ttyUSB0:/dev/zigbee:rw",
            RULES_LABEL: "c 188:* rwm",
        },
        "s_model": {DEVICES_LABEL: "nvidia.com/gpu=all"},
        "s_agent": {PRIVILEGED_LABEL: "true"},
    }


def test_an_override_replaces_by_container_path_and_withdraws_privilege(tmp_path):
    base, override = (
        "privileged: true\n    devices: [/dev/a:/z, /dev/b]",
        "privileged: false\n    devices: [/dev/c:/z]",
    )
    [spec] = stack_of(tmp_path, base, override).services
    assert labels_of(spec) == {DEVICES_LABEL: "/dev/b,/dev/c:/z"}


def test_a_reservation_of_another_driver_is_a_warning(tmp_path):
    stack = stack_of(tmp_path, "deploy: {resources: {reservations: {devices: [{driver: other, count: 1}]}}}")
    [warning] = stack.warnings
    assert "driver: cdi" in warning


@pytest.mark.parametrize(
    ("lines", "said"),
    [
        ("devices:\n      - /dev/a\n      - b", ":6: .*absolute paths"),
        ("devices: [{source: /dev/a, permissions: x}]", ":4: .*permissions must be"),
        ("devices: [{source: a.com/b=c, target: /c}]", ":4: .*takes no container path"),
        ("devices: [/dev/a:/c, /dev/b:/c]", ":4: .*same container path"),
        ("device_cgroup_rules: [all]", ":4: .*TYPE MAJOR:MINOR"),
        ("deploy: {resources: {reservations: {devices: [{driver: cdi}]}}}", ":4: .*device_ids"),
        ("deploy: {labels: {io.swarmpy.privileged: 'true'}}", ":4: .*container label"),
        ("privileged: false\n    labels: {io.swarmpy.privileged: 'true'}", ":5: .*repeats a key"),
    ],
)
def test_bad_key_names_the_line(tmp_path, lines, said):
    with pytest.raises(ComposeError, match=f"0.yaml{said}"):
        stack_of(tmp_path, lines)
