"""Case selection by name, family and kill count, and handling of aborted cases."""

import random
import socket
import subprocess
from contextlib import closing
from pathlib import Path
from types import SimpleNamespace

import pytest

from tests.e2e import traffic
from tests.faults import campaign
from tests.faults.campaign import cases_for_kills, shuffled_round
from tests.faults.cases import CASES, Case
from tests.faults.harness import Harness
from tests.faults.recorder import Recorder


def names(*only: str) -> set[str]:
    return {item.name for item in shuffled_round(random.Random(1), only)}


def test_selection_by_exact_name_or_substring() -> None:
    assert names("daemon-leader") == {"daemon-leader"}
    assert names("leader") > {"daemon-leader", "daemon-leader-and-workers", "cut-leader"}
    assert names("partitions") >= {"cut-all", "cut-deaf"}
    assert names("") == set(CASES)


@pytest.mark.parametrize("kills", [1, 7, 50, 200])
@pytest.mark.parametrize("only", ["", "daemon", "daemon-leader"])
def test_exact_kill_count(only: str, kills: int) -> None:
    cases = cases_for_kills(random.Random(kills), [only], kills)
    assert sum(case.kills for case in cases) == kills
    assert all(case.kills for case in cases)


def test_impossible_kill_count_raises() -> None:
    with pytest.raises(ValueError, match="2 more kills"):
        cases_for_kills(random.Random(1), ["daemon-all"], 7)
    with pytest.raises(ValueError, match="1 more kills"):
        cases_for_kills(random.Random(1), ["cut-"], 1)


def failing_case(_field: Harness) -> None:
    raise OSError("it broke off")


def fail_recovery(*_: object) -> None:
    raise AssertionError("not within 120 s")


def test_unrecovered_cluster_ends_campaign(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    """The outcome and logs are saved, and no further case runs."""
    lab = SimpleNamespace(members=[], folder=tmp_path, underlay="plain")
    field = Harness(SimpleNamespace(lab=lab, managers=[], workers=[]), Recorder([], 1), random.Random(1))
    monkeypatch.setattr(field.recorder, "dead", list)
    monkeypatch.setattr(Harness, "heal", fail_recovery)
    case, said = Case("a", "b", failing_case, keeps=False, weight=1, needs=(), kills=0), list[str]()
    played = list(
        campaign.campaign(field, [], [case] * 3, budget=60, logs=tmp_path / "logs", tell=said.append)
    )
    assert [item.problems for item in played] == [["OSError: it broke off", "the cluster did not come back"]]
    assert list((tmp_path / "logs").iterdir())
    assert said[-1].startswith("THE CAMPAIGN ENDS HERE")


@pytest.mark.filterwarnings("ignore::pytest.PytestUnhandledThreadExceptionWarning")
def test_dead_clients_are_detected() -> None:
    recorder = Recorder([], 1)
    for thread in recorder._threads:
        thread.start()
        thread.join()  # without a manager, every client dies
    assert len(recorder.dead()) == 7


@pytest.mark.timeout(30)
def test_requests_are_counted_for_aborted_case(monkeypatch: pytest.MonkeyPatch) -> None:
    """The load generator runs locally instead of on a lab node."""
    begin = subprocess.Popen
    monkeypatch.setattr(
        subprocess, "Popen", lambda words, **more: begin(words[words.index("--") + 1 :], **more)
    )
    cluster = SimpleNamespace(lab=SimpleNamespace(name="none"))
    with closing(socket.create_server(("127.0.0.1", 0))) as gone:
        target = f"127.0.0.1:{gone.getsockname()[1]}"
    with pytest.raises(OSError, match="it broke off"), traffic.traffic(cluster, target) as load:
        failing_case(None)
    assert load.result["sent"] == load.result["failed"] > 0
    assert campaign.request_problems(load.result)[0].startswith(f"{load.result['failed']} requests failed")
    assert campaign.request_problems({"sent": 0, "failed": 0}) == ["no request was sent"]
