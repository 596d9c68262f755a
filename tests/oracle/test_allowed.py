"""The table of allowed differences is the manual's, and its rows allow no more than they say."""

import re
from dataclasses import replace

import pytest

from tests import conventions
from tests.oracle import allowed
from tests.oracle.differences import Difference, Step
from tests.oracle.projects import Project

SERVICES = {
    "alpha": {},
    "beta": {"depends_on": {"alpha": {}}, "secrets": [{"source": "password", "uid": "7"}]},
}
PROJECT = Project(0, SERVICES, {"alpha": "step", "beta": "server"}, "beta", (), {})
RUNNING = {("alpha", "running"): "0", ("beta", "running"): "1", ("beta", "image"): "image-1"}


def row(service, aspect, theirs, ours, *, project=PROJECT, step=Step.AGAIN, before=RUNNING):
    views = (RUNNING | {(service, aspect): value} for value in (theirs, ours))
    [difference] = Difference.between(project, step, before, *views)
    return allowed.row_for(difference)


def test_the_rows_are_those_of_the_manual():
    page = (conventions.ROOT / "docs/reference/compose.md").read_text()
    section = page.partition("\n## Differences from `docker compose`\n")[2].partition("\n## ")[0]
    lines = [line for line in section.splitlines() if line.startswith("|")][2:]
    cells = [re.split(r"(?<!\\)\|", line)[1:-1] for line in lines]
    listed = [(one[0].strip(), one[-1].strip()) for one in cells]
    assert listed == [(one.case, one.reason) for one in allowed.ROWS]
    assert len(listed) <= allowed.MAX_ROWS


def test_a_step_may_be_skipped_only_while_it_is_not_due():
    skipped = ("alpha", "times started", "1", None)
    with_folder = replace(PROJECT, services=SERVICES | {"alpha": {"volumes": ["./static:/mnt/static:ro"]}})
    assert row(*skipped)
    assert not row(*skipped, step=Step.START)
    assert not row(*skipped, before=RUNNING | {("beta", "image"): "image-0"})
    assert not row(*skipped, project=with_folder)
    assert not row("alpha", "times started", "1", "2")


def test_a_secret_must_have_the_declared_owner():
    secret = ("beta", "file /run/secrets/password", "regular file 644 0:0")
    assert row(*secret, "regular file 444 7:0")
    assert not row(*secret, "regular file 444 0:0")


@pytest.mark.parametrize(
    "difference",
    [
        ("variable A", "1", None),
        ("content /scratch/written-by-beta", "image-1", None),
        ("content /mnt/data/written-by-beta", "image-1", None),
        ("content /run/secrets/password", "word", None),
        ("mount /mnt/data", "rw", "ro"),
        ("name beta:20001", "does not resolve", "does not answer"),
        ("times started", "1", "2"),
    ],
)
def test_no_row_allows(difference):
    assert not row("beta", *difference)
