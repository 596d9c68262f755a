"""A lab's state file may come from another version, or be damaged."""

import json
import os
from pathlib import Path

import pytest

from swarmpy.lab import layout
from swarmpy.lab.errors import LabError
from swarmpy.lab.main import main

NAME = f"layout-{os.getpid()}"


@pytest.fixture
def lab(tmp_path_factory: pytest.TempPathFactory, monkeypatch: pytest.MonkeyPatch) -> layout.Lab:
    monkeypatch.setenv("SWARMPY_LAB_DIR", str(tmp_path_factory.mktemp("l")))
    return layout.create(NAME, 1, 0, cluster=False, owner=(1, 2))


def state_file(lab: layout.Lab) -> Path:
    return lab.folder / "lab.json"


def test_unknown_fields_are_ignored(lab: layout.Lab) -> None:
    record = json.loads(state_file(lab).read_text())
    record["future"] = record["nodes"][0]["future"] = 1
    state_file(lab).write_text(json.dumps(record))
    assert layout.load(NAME) == lab


def test_nat_adds_routers_and_private_addresses(lab: layout.Lab) -> None:
    made = layout.create(f"{NAME}n", 1, 3, cluster=True, nat=layout.parse_nat("m1,w1,w2=random"))
    assert layout.load(made.name) == made
    assert [(node.nat, node.local_address) for node in made.members] == [
        ("1:1", "192.168.1.2"), ("plain", "192.168.51.2"), ("random", "192.168.52.2"), ("", "10.99.1.53"),
    ]  # fmt: skip
    assert made.node("w1-nat").address == made.node("w1").address == "10.99.1.51"
    assert all(node.role != "router" for node in lab.nodes)


@pytest.mark.parametrize(
    ("text", "error"),
    [
        ("", "invalid --nat entry ''"),
        ("w1,w1", "list each node once"),
        ("w1=", "one of plain, random, 1:1"),
        ("w2", "has no node 'w2'"),
        ("c1", "it is the lab's client"),
        ("m1=random", "a manager must be reachable"),
    ],
)
def test_invalid_nat_creates_nothing(lab: layout.Lab, text: str, error: str) -> None:
    with pytest.raises(LabError, match=error):
        layout.create(f"{NAME}n", 1, 1, cluster=True, nat=layout.parse_nat(text))
    assert layout.list_labs() == [lab]


@pytest.mark.root
@pytest.mark.parametrize("content", [b"", b"[]", b'{"name": "x"}', b'{"nodes": 1}', b'{"name": "\xff"}'])
def test_lab_with_a_damaged_file_can_be_removed(
    lab: layout.Lab, content: bytes, capsys: pytest.CaptureFixture[str]
) -> None:
    state_file(lab).write_bytes(content)
    assert main(["status", "--name", NAME]) == 1
    assert f"swarmpy lab down --name {NAME}" in capsys.readouterr().err
    other = layout.create(f"{NAME}b", 1, 0, cluster=False)
    assert main(["down", "--name", other.name]) == 0
    assert main(["down", "--name", NAME]) == 0
    assert not layout.root_dir().exists()
