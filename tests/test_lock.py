"""The lock files satisfy pyproject.toml and name no package index."""

import itertools
import re
import tomllib
from pathlib import Path

import pytest
from packaging.requirements import Requirement
from packaging.utils import canonicalize_name

ROOT = Path(__file__).resolve().parent.parent


LOCKS = {
    "requirements.lock": "dev",
    "requirements-bench.lock": "bench",
    "requirements-docs.lock": "docs",
    "requirements-dist.lock": "dist",
}
"""The extra that each lock file covers."""


def locked(name: str) -> dict[str, str]:
    text = (ROOT / name).read_text()
    rows = re.findall(r"^([A-Za-z0-9._-]+)==([^ \\;]+)", text, re.MULTILINE)
    return {canonicalize_name(name): version for name, version in rows}


@pytest.mark.parametrize("name", LOCKS)
def test_every_dependency_is_locked_at_a_version_it_allows(name: str) -> None:
    project = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]
    wanted = project["optional-dependencies"][LOCKS[name]]
    if name == "requirements.lock":
        wanted += project["dependencies"]
    pins = locked(name)
    for line in wanted:
        need = Requirement(line)
        pin = pins.get(canonicalize_name(need.name))
        assert pin is not None, f"{need.name} is not in {name}: regenerate it as its header describes"
        assert need.specifier.contains(pin), f"{name} has {need.name} {pin}, not {need}"


@pytest.mark.parametrize("pair", list(itertools.combinations(LOCKS, 2)), ids="+".join)
def test_locks_agree_on_shared_packages(pair: tuple[str, str]) -> None:
    first, second = map(locked, pair)
    assert {name: first[name] for name in first.keys() & second} == {
        name: second[name] for name in first.keys() & second
    }


@pytest.mark.parametrize("name", LOCKS)
def test_the_lock_names_no_index(name: str) -> None:
    text = (ROOT / name).read_text()
    assert "://" not in text
    assert not re.search(r"^\s*-(i|f|-index|-extra|-find)", text, re.MULTILINE)
