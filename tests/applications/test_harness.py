"""The suite's own parts, without a cluster."""

from pathlib import Path

import pytest

from tests.applications import catalog
from tests.applications.client import Exchange
from tests.applications.deployment import Restart, Step


@pytest.mark.parametrize(
    ("status", "release", "unavailable", "allowed"),
    [
        pytest.param(500, "bad", "", True, id="a bad release's error"),
        pytest.param(503, "good", "db", True, id="a restarting database"),
        pytest.param(503, "good", "redis", False, id="a database that restarts only later"),
        pytest.param(500, "good", "", False, id="a good release's error"),
        pytest.param(404, "bad", "", False, id="a lost note"),
        pytest.param(503, "", "", False, id="the proxy's error"),
        pytest.param(0, "", "", False, id="no answer"),
    ],
)
def test_an_error_is_judged_by_who_answered(
    status: int, release: str, unavailable: str, allowed: bool
) -> None:
    exchange = Exchange("GET /", "m1", 0, status=status, release=release, unavailable=unavailable)
    step = Step(
        "drain", [exchange], bad_releases={"bad"}, restarts=[Restart("db", 0, 1), Restart("redis", 5, 6)]
    )
    assert step.failures() == ([] if allowed else [exchange])


@pytest.mark.parametrize(
    "application", catalog.ALL + catalog.PACKAGED, ids=lambda application: application.name
)
def test_every_edit_fits_its_project(application: catalog.Application, tmp_path: Path) -> None:
    application.copy_to(tmp_path)
    faults = (application.crash, application.errors, application.write_errors, application.slow_start)
    for edit in (*application.migration, *faults):
        edit.apply(tmp_path)
        assert edit.text in (tmp_path / edit.file).read_text()
