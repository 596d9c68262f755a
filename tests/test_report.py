"""Generated sections of the docs: their markers, content and charts."""

import signal
import subprocess
import sys
from pathlib import Path

import pytest

from tests import report
from tests.bench.__main__ import BENCHES
from tests.bench.results import table

MARKED = f"before\n{report.BEGIN.format('a.b')}\nold\n{report.END}\nafter\n"


def test_only_the_section_is_replaced(tmp_path: Path) -> None:
    page, chart = tmp_path / "page.md", tmp_path / "charts/it.svg"
    page.write_text(MARKED.replace("old", "old ![It](charts/it.svg)"))
    chart.parent.mkdir()
    chart.touch()
    report.write(page, "a.b", "new")
    assert page.read_text() == MARKED.replace("old", "new")
    assert not chart.exists()
    with pytest.raises(ValueError, match="has no section"):
        report.write(page, "a", "new")


def test_columns_of_earlier_releases_are_not_written(tmp_path: Path) -> None:
    page = tmp_path / "page.md"
    page.write_text(MARKED)
    figures = {"it (s)": {"they": [2.0], "swarmpy": [1.0], "other": [3.0]}}
    with_release = {"it (s)": {"swarmpy 0.4.0": [4.0], **figures["it (s)"]}}
    report.write(page, "a.b", "\n".join(["Measured.", "", *table(with_release, "they")]))
    assert page.read_text() == MARKED.replace("old", "\n".join(["Measured.", "", *table(figures, "they")]))


def test_interrupted_report_writes_nothing_and_cleans_up(tmp_path: Path) -> None:
    page = tmp_path / "page.md"
    page.write_text(MARKED)
    program = f"""
import pathlib, time
from tests.report import Report
report = Report("a.b", write=False, page=pathlib.Path({str(page)!r}))
try:
    with report:
        report._write = True  # only now: beginning like that asks for matplotlib, which only charts need
        report.add("half of it")
        print("begun", flush=True)
        time.sleep(60)
finally:
    print("tidied up")
"""
    with subprocess.Popen(
        [sys.executable, "-c", program], stdout=subprocess.PIPE, stderr=subprocess.PIPE
    ) as process:
        assert process.stdout is not None
        assert process.stdout.readline() == b"begun\n"
        process.send_signal(signal.SIGINT)
        assert process.stdout.read().endswith(b"tidied up\n")
    assert process.returncode == 130
    assert page.read_text() == MARKED


def test_every_benchmark_that_writes_has_a_section_and_every_chart_is_shown() -> None:
    text = report.PERFORMANCE.read_text()
    writing = {
        path.stem
        for path in (report.REFERENCE.parents[1] / "tests/bench").glob("[a-z]*.py")
        if "add_write_option(parser)" in path.read_text()
    }
    assert writing == {bench.name for bench in BENCHES if bench.writes}
    for bench in BENCHES:
        assert bench.writes == (report.BEGIN.format(bench.module) in text), bench.name
    assert report.BEGIN.format("tests.faults") in report.RELIABILITY.read_text()
    shown = set(report.CHART.findall(text + report.RELIABILITY.read_text()))
    assert shown == {f"charts/{path.name}" for path in (report.REFERENCE / "charts").glob("*")}


def test_results_are_shown_side_by_side() -> None:
    figures = {"it (s)": {"they": [2.0, 4.0, 3.0], "swarmpy": [1500.0]}, "that": {"swarmpy": [0.12345]}}
    assert table(figures, "they")[2:] == ["| it (s) | 3 [2–4] | 1,500 | 500.00 |", "| that |  | 0.123 |  |"]
