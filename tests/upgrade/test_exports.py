"""The names and entry points that versions 0.1.0 and 0.2.0 offered still exist."""

import importlib
import importlib.util
from pathlib import Path

import pytest

EXPORTS = [
    pytest.param(line, id=f"{version}-{line.split()[0]}")
    for version in ("0.1.0", "0.2.0")
    for line in Path(__file__).with_name(f"exports-{version}.txt").read_text().splitlines()
]
"""One line per module: its name, then its `__all__`."""
ENTRY_POINTS = [
    "__main__", "adapters.volumes.confine", "cli.main", "cli.reference", "daemon", "lab.demo", "lab.load",
    "lab.main", "lab.pid1", "sim.main", "standin",
]  # fmt: skip


@pytest.mark.parametrize("line", EXPORTS)
def test_exported_names_are_importable(line):
    package, *names = line.split()
    module = importlib.import_module(package)
    assert [name for name in names if not hasattr(module, name)] == []


@pytest.mark.parametrize("name", ENTRY_POINTS)
def test_entry_point_runs_as_a_module(name):
    source = Path(importlib.util.find_spec(f"swarmpy.{name}").origin).read_text()
    assert 'if __name__ == "__main__":' in source
