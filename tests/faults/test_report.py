"""Statistics in the campaign report."""

from pathlib import Path

import pytest

from tests.faults import report
from tests.faults.campaign import Outcome
from tests.report import RELIABILITY


def outcome(case: str, seconds: float, **more) -> Outcome:
    run = {"date": "2026-12-22", "commit": "abc", "load": 1.5, "patience": 1.0, "seconds": 60, "problems": []}
    return Outcome(case=case, family="f", figures={"next write": seconds}, **(run | more))


def test_two_samples_have_a_median_and_no_percentile() -> None:
    assert report.spread([1.0, 2.0]) == "1.50 / 2.00"
    kills = [outcome("daemon-leader", float(seconds)) for seconds in range(1, 101)]
    assert "99 kills of the leader's daemon or machine: p50 50.00 s, max 99.00 s." in report.details(
        kills[:99]
    )
    assert ": p50 50.50 s, p99 99.00 s, max 100.00 s." in report.details(kills)


def test_the_table_counts_kills_restarts_and_problems() -> None:
    good = outcome(
        "daemon-leader",
        0.5,
        keeps=True,
        counts={"daemons killed": 1},
        restarts=0,
        requests=9,
        failed=0,
        acked=1000,
    )
    bad = outcome(
        "daemon-leader", 1.5, keeps=True, counts={"daemons killed": 1}, restarts=2, requests=1, failed=1
    )
    good.checked, bad.checked = {"https": 7, "https failed": 0}, {"https": 5, "https failed": 3}
    good.database_restarts, bad.database_restarts = 0, 1
    bad.problems.append("2 containers were restarted, removed or made")
    text = report.details([good, bad]) + report.summary([good, bad])
    assert "| f | `daemon-leader` | 2 | 1,000 | 0 | 1.00 / 1.50 | – | 2 | 1 | 12 | 3 | 1 |" in text
    assert "1 of 10 requests to the published port failed" in text
    bad.keeps = False
    assert "| 2 | 1 | 5 | 3 | 1 |" in report.summary([bad])
    assert "2 cases in 2 minutes, 1 with a problem." in text
    assert "Faults injected: daemons killed 2." in text
    assert "2 containers affected by 2 daemon kills" in text


def test_unchecked_values_are_not_shown_as_zero() -> None:
    broken = outcome("engine", 1.0, keeps=True, problems=["OSError: it broke off"])
    well = outcome("engine", 1.0, keeps=True, restarts=0, requests=50, failed=0)
    assert "| – (1 not checked) " * 4 + "| 1 |" in report.summary([broken])
    text = report.summary([broken, well])
    assert "| 0 (1 not checked) | – (2 not checked) |" in text
    assert "Cases that were aborted: 1." in text


def test_table_describes_its_runs() -> None:
    runs = [
        outcome("engine", 1.0),
        outcome("engine", 1.0, date="2026-12-24", commit="def", load=30.0, patience=1.4),
    ]
    assert report.summary(runs).splitlines()[0] == (
        "The 2 cases below ran from 2026-12-22 to 2026-12-24, at load averages of 1.5 to 30.0. "
        "In 1 of them the machine was slow, and deadlines were up to 1.4 times as long."
    )


def test_the_summary_has_one_row_for_each_kind_of_fault() -> None:
    counted = {"restarts": 1, "database_restarts": 0, "checked": {"https": 7, "https failed": 2}}
    runs = [outcome(case, 0.5, **counted) for case in ("daemon-leader", "engine", "node-leader")]
    runs[0].figures[report.RECOVERY], runs[2].figures[report.RECOVERY] = 3.0, 1.0
    runs[1].family = "g"
    rows = [line for line in report.summary(runs).splitlines() if line.startswith("|")]
    assert rows[2:] == ["| f | 2 | 3.00 | 2 | 0 | 14 | 4 | 0 |", "| g | 1 | – | 1 | 0 | 7 | 2 | 0 |"]
    assert "\n".join(rows[:2]) in RELIABILITY.read_text()


def test_lost_writes_are_counted() -> None:
    lost = outcome("daemon-leader", 0.5, acked=9, reads=8)
    lost.problems += [
        "register-1: reader 2 read 3 after 4 was acknowledged",
        "at m1, book-7 was made, and is not there",
    ]
    assert "- 9 acknowledged writes and 8 reads: 2 were lost, stale or never written." in report.summary(
        [lost]
    )


def test_only_features_that_ran_are_shown() -> None:
    runs = [outcome("engine", 1.0, checked={"https": 600, "snapshots": 1}) for _ in range(2)]
    text = report.summary(runs)
    assert (
        "- HTTPS requests through a route: 1,200.\n- Snapshots during the cases: 2, of which 0 were" in text
    )
    assert "WireGuard" not in text
    assert "WireGuard underlay: 1." in report.summary([*runs, outcome("engine", 1.0, underlay="wireguard")])


def test_outcomes_are_saved(tmp_path: Path) -> None:
    kept = tmp_path / "kept"
    report.append(kept, outcome("engine", 1.0))
    report.append(kept, outcome("engine", 2.0))
    assert [item.figures["next write"] for item in report.load(kept)] == [1.0, 2.0]
    kept.write_text('{"case": "engine", "family": "f", "seconds": 1.0, "problems": []}\n')
    with pytest.raises(ValueError, match=r"is of an earlier campaign .*: name a new file"):
        report.load(kept)
