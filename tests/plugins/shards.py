"""`--shard=N`: run only the files of that shard. `--write-durations`: record the times that balance the shards.

A file stays whole, so its cases share their module's lab. Its shard depends only on its path and on durations.json,
and not on which other files exist or are collected.
"""

import json
import zlib
from collections import Counter
from collections.abc import Mapping
from pathlib import Path

import pytest

SHARDS = range(1, 9)
DURATIONS = Path(__file__).with_name("durations.json")
"""By file, the seconds that its long cases take."""


def balance(durations: Mapping[str, int]) -> dict[str, int]:
    """Return each file's shard. The longest file comes first, and each joins the shard that is shortest so far."""
    totals = dict.fromkeys(SHARDS, 0)
    shards = {}
    for path in sorted(durations, key=lambda path: (-durations[path], path)):
        shards[path] = min(totals, key=totals.__getitem__)
        totals[shards[path]] += durations[path]
    return shards


def shard_of(path: str, balanced: Mapping[str, int]) -> int:
    """Return a file's shard. A file without a recorded duration gets one from the hash of its path."""
    return balanced.get(path, SHARDS[zlib.crc32(path.encode()) % len(SHARDS)])


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--shard", type=int, choices=SHARDS, help="run only the files of this shard")
    parser.addoption(
        "--write-durations", action="store_true", help="record each file's time, which balances the shards"
    )


def pytest_configure(config: pytest.Config) -> None:
    if config.getoption("write_durations") and not hasattr(config, "workerinput"):
        config.pluginmanager.register(DurationRecorder())


def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    shard = config.getoption("shard")
    if shard is None:
        return
    balanced = balance(json.loads(DURATIONS.read_text()))
    selected, others = [], []
    for item in items:
        if shard_of(_file_of(item.nodeid), balanced) == shard:
            selected.append(item)
        else:
            others.append(item)
    config.hook.pytest_deselected(items=others)
    items[:] = selected


class DurationRecorder:
    """Replaces the durations of the files that ran, and forgets the files that no longer exist."""

    def __init__(self) -> None:
        self._seconds: Counter[str] = Counter()

    def pytest_runtest_logreport(self, report: pytest.TestReport) -> None:
        labs = 2 if "alone" in report.keywords else 1  # the other lab waits for such a case
        self._seconds[_file_of(report.nodeid)] += labs * report.duration

    def pytest_sessionfinish(self, session: pytest.Session) -> None:
        durations = json.loads(DURATIONS.read_text()) | self._seconds
        root = session.config.rootpath
        kept = {path: round(seconds) for path, seconds in durations.items() if (root / path).exists()}
        DURATIONS.write_text(json.dumps(kept, indent=0, sort_keys=True) + "\n")


def _file_of(nodeid: str) -> str:
    return nodeid.partition("::")[0]
