"""Generated projects observe the same under Compose and under swarmpy, with default settings."""

import pytest

from tests.oracle.differences import Step
from tests.oracle.life import living
from tests.oracle.projects import generate

pytestmark = [pytest.mark.lab, pytest.mark.compose, pytest.mark.debian13, pytest.mark.timeout(1200)]
SEEDS = (31, 25, 28)


def live(life):
    for step in Step:
        life.take(step)
    assert not life.differences, life.report()


def test_projects_live_alike_and_a_planted_difference_is_found():
    projects = list(map(generate, SEEDS))
    with living(projects, 1) as life:
        live(life)

        project = projects[0]
        life.projects = [project]
        life.swarmpy.write(project, {".env": "SETTING=planted\nTOKEN=s3cret\nCOMPOSE_PROFILES=chosen\n"})
        life.take(Step.AGAIN, settle_seconds=0)
    found = {one.aspect: one.swarmpy for one in life.differences}
    assert found["variable A"] == "planted"
    assert found["times started"] == "1"
    assert found[f"content /scratch/written-by-{project.victim}"] is None
    assert f"python -m tests.oracle {project.seed} --nodes 1" in life.report()
    assert project.files()["compose.yaml"].rstrip() in life.report()


@pytest.mark.full
@pytest.mark.parametrize(
    ("nodes", "seeds"), [(1, (1, 40, 59, *range(100, 107))), (3, (6, 14, 17, 23, 27, 33, 36, 47, 52, 53))]
)
def test_more_projects_live_alike(nodes, seeds):
    with living(list(map(generate, seeds)), nodes) as life:
        live(life)
