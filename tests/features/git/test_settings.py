"""What a change of settings deploys after a failed commit, and what outlasts `stack unfollow`."""

import pytest

from swarmpy.features.git.plan import polls, status
from swarmpy.features.status.api.render import stack_names
from swarmpy.model import commands as c
from tests.features.git.commits import commits
from tests.features.git.followed_stack import FOLLOW, HTTPS, git
from tests.features.stacks.api_harness import stack
from tests.features.stacks.deploy_command import deploy

__all__ = ["commits", "deploy", "git"]

GOOD = "services: {web: {image: 'app:1'}}"
CRASHES = "services: {web: {image: 'app:crash'}}"
FITS_NOWHERE = "services: {web: {image: 'app:2', deploy: {placement: {constraints: [node.labels.a==b]}}}}"
REFUSED = "services: {web: {image: 'app:2', privileged: true}}"


def holds(commits):
    return status.rollback_holds(commits.state, commits.state.follows["s"])


@pytest.mark.parametrize(("text", "expected"), [(CRASHES, True), (FITS_NOWHERE, False), (REFUSED, False)])
def test_a_failed_commit_is_held_back_once_one_of_its_tasks_has_started(commits, text, expected):
    commits.push(GOOD)
    commits.push(text, "failed")
    assert holds(commits) == expected


def test_a_later_try_that_starts_nothing_does_not_lift_that(commits):
    commits.push(GOOD)
    commits.push(CRASHES, "failed")
    (commits.folder / "compose.yaml").write_text(REFUSED)
    commits.push(expected="failed")
    assert holds(commits)


def test_a_first_commit_is_retried_because_nothing_else_runs(commits):
    commits.push(CRASHES, "failed")
    assert not holds(commits)


def test_an_unfollowed_stack_is_neither_polled_nor_listed(commits):
    commits.submit(c.UnfollowStack(stack="s"))
    commits.submit(c.RecordPoll(stack="s", at=commits.now, heads={"main": "a", "": "a"}))
    assert (list(commits.state.builds), stack_names(commits.state)) == ([], set())
    assert not polls.schedule(commits.state, {}, 0)


@pytest.mark.usefixtures("deploy")
async def test_what_is_stored_outlasts_unfollowing_until_the_stack_is_removed(rig):
    await rig.call("POST", FOLLOW, HTTPS | {"add_routes": ["web=shop.test,port=80"]})
    stored = rig.control.current.follows["shop"].settings
    assert (await rig.call("DELETE", f"{FOLLOW}?forget=true"))[0] != 200
    assert "stay until 'swarmpy stack rm shop'" in (await stack(rig, "unfollow", "shop"))[1]
    assert (await rig.call("GET", "/swarmpy/v1/follows"))[1] == {"follows": [], "unfollowed": ["shop"]}
    assert (await rig.call("POST", FOLLOW, {"url": HTTPS["url"]}))[1]["deploys"]
    assert rig.control.current.follows["shop"].settings == stored
    assert "stored" not in (await stack(rig, "rm", "-d", "shop"))[1]
    await stack(rig, "unfollow", "shop")
    code, output = await stack(rig, "rm", "-d", "shop")
    assert (code, output) == (
        0,
        "Removing the stored variables, files, routes and credentials of shop\n"
        "Removing setting: route shop.test,port=80\n",
    )
    assert not list(rig.control.current.follows)
