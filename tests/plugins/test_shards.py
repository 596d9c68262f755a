"""Every long case is in exactly one shard, and every shard is run."""

import json

import pytest
import yaml
from hypothesis import given
from hypothesis import strategies as st

from tests.conventions import ROOT
from tests.plugins import shards
from tests.plugins.shards import SHARDS, balance
from tests.release_check import RELEASE, STEPS

PLUGINS = ("-p", "tests.plugins.shards", "-p", "no:asyncio", "-p", "no:randomly")


@pytest.fixture
def durations(pytester, monkeypatch):
    """A project with twelve files of two tests each. The last six files are new, and have no duration."""
    pytester.makepyfile(**{f"test_{n}": "def test_a(): pass\ndef test_b(): pass" for n in range(12)})
    path = pytester.path / "durations.json"
    path.write_text(json.dumps({f"test_{n}.py": 10 + n for n in range(6)} | {"test_deleted.py": 5}))
    monkeypatch.setattr(shards, "DURATIONS", path)
    return path


def collected(pytester, *words):
    listed = pytester.runpytest(*PLUGINS, "--collect-only", "-q", *words).outlines
    return [line for line in listed if "::" in line]


def test_each_file_is_whole_in_exactly_one_shard_whatever_else_is_collected(pytester, durations):
    found = {shard: collected(pytester, f"--shard={shard}") for shard in SHARDS}
    assert sorted(test for tests in found.values() for test in tests) == sorted(collected(pytester))
    for file in ("test_3.py", "test_9.py"):
        whole = [f"{file}::test_a", f"{file}::test_b"]
        [shard] = [shard for shard, tests in found.items() if set(whole) <= set(tests)]
        assert collected(pytester, f"--shard={shard}", file) == whole


def test_a_shard_that_does_not_exist_is_an_error(pytester, durations):
    assert pytester.runpytest(*PLUGINS, "--shard=9").ret == pytest.ExitCode.USAGE_ERROR


def test_writing_durations_replaces_those_that_ran_and_drops_deleted_files(pytester, durations):
    pytester.runpytest(*PLUGINS, "--write-durations", "test_0.py", "test_9.py").assert_outcomes(passed=4)
    written = json.loads(durations.read_text())
    assert written.keys() == {f"test_{n}.py" for n in (0, 1, 2, 3, 4, 5, 9)}
    assert written["test_0.py"] != 10
    assert written["test_1.py"] == 11


@given(st.dictionaries(st.text(max_size=3), st.integers(0, 600), min_size=1))
def test_shards_differ_by_at_most_the_longest_file(durations):
    totals = dict.fromkeys(SHARDS, 0)
    for path, shard in balance(durations).items():
        totals[shard] += durations[path]
    assert max(totals.values()) - min(totals.values()) <= max(durations.values())


def test_the_nightly_workflow_and_the_release_check_run_every_shard():
    job = yaml.safe_load((ROOT / ".github/workflows/nightly.yml").read_text())["jobs"]["shard"]
    assert job["strategy"]["matrix"]["shard"] == list(SHARDS)
    words = {word for name in RELEASE for word in STEPS[name].command}
    assert {f"SHARD={shard}" for shard in SHARDS} <= words
