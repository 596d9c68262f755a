"""What the users of a followed stack may do with it and its previews, and with another stack's."""

import json

import pytest
from msgspec.structs import replace

from swarmpy.features.git.plan import previews
from swarmpy.features.history.plan.rights import Rights
from swarmpy.model import commands as c
from swarmpy.model.audit import Caller
from swarmpy.model.errors import PermissionDenied
from swarmpy.model.objects import FollowSettings, GitRepository
from swarmpy.plan.access.view import View
from swarmpy.state.changes import Put
from tests.api.access.calls import accepted, refused
from tests.api.access.conftest import Team, container, deploy, service, update
from tests.plan.leader import admit

VALUE = "marked-value"
CART = previews.stack_name("shop", "cart")
OTHER_CART = previews.stack_name("billing", "cart")
STACKS = "/swarmpy/v1/stacks"
READERS = {"ci", "guest"}
RIGHTS = [
    ("GET", "logs?stdout=1&services=none", None, READERS),
    ("GET", "releases", None, READERS),
    ("GET", "releases/1", None, READERS),
    ("GET", "diff", None, READERS),
    ("GET", "builds/1", None, READERS),
    ("GET", "env", None, {"ci"}),
    ("POST", "follow", {}, {"ci"}),
    ("GET", "env?reveal=true", None, set()),
    ("DELETE", "follow", None, set()),
    ("POST", "grants", {"Add": ["privileged"]}, set()),
]


def web(stack: str) -> dict:
    text = container(
        Command=["sh", "-c", f"PGPASSWORD={VALUE} psql"],
        Args=VALUE.split("-"),
        Healthcheck={"Test": ["CMD-SHELL", f"check {VALUE}"]},
        Hostname=VALUE,
        Labels={"auth": f"me:{VALUE}"},
    )
    labels = {"Labels": {"token": VALUE, "team": "blue", "io.swarmpy.snapshot-command": f"dump {VALUE}"}}
    return service(f"{stack}_web", text, labels, stack=stack)


@pytest.fixture
async def followed(team: Team) -> Team:
    """Both stacks are followed, and each has a preview."""
    async with team.ci.session.get("http://docker/events?until=0"):  # events are kept from here on
        pass
    for stack in ("shop", "billing"):
        values = {"PW": VALUE}
        settings = FollowSettings(
            branch="main",
            previews="*",
            preview_domain=f"{stack}.test",
            variables=values,
            preview_variables=values,
        )
        repository = GitRepository(url=f"https://git.test/{stack}.git", token="token")
        await team.admin.control.submit(c.FollowStack(stack=stack, repository=repository, settings=settings))
        heads = dict.fromkeys(("main", "cart"), "a" * 40)
        await team.admin.control.submit(c.RecordPoll(stack=stack, at=2**62, heads=heads))
    for stack in ("shop", CART, OTHER_CART):
        accepted(await deploy(team.admin, stack, Services=[web(stack)]))
    team.admin.clock.time = 4 * 10**18
    return team


@pytest.mark.parametrize("name", ["ci", "guest"])
async def test_each_right_holds_for_the_own_stack_and_its_previews_only(followed: Team, name: str) -> None:
    for method, path, body, allowed in RIGHTS:
        for stack in ("shop", CART, "billing", OTHER_CART):
            before = followed.state
            status, reply = await followed.users[name].call(method, f"{STACKS}/{stack}/{path}", body)
            if name not in allowed or stack not in ("shop", CART):
                assert (status in (403, 404), followed.state is before) == (True, True), (stack, path, reply)
                assert "has no service" not in str(reply)
            elif path.startswith("logs"):  # this cluster has no agents to read them from
                refused((status, reply), f"stack {stack} has no service none", 404)
            else:
                assert status == 200, (stack, path, reply)


@pytest.mark.parametrize("stack", ["shop", CART])
async def test_a_deployer_retries_a_commit(
    followed: Team, stack: str, caplog: pytest.LogCaptureFixture
) -> None:
    caplog.set_level("INFO", "swarmpy.audit")
    assert not followed.state.follows[stack].redeploy
    code, output = await followed.run("swarmpy", followed.ci, "stack", "follow", "--detach", stack)
    assert (code, followed.state.follows[stack].redeploy) == (0, True), output
    assert f"stack commit retried: stack={stack} caller_user=ci" in caplog.text


@pytest.mark.parametrize("for_previews", [False, True])
async def test_a_deployer_sets_variables_of_its_own_stack(followed: Team, for_previews: bool) -> None:
    change = {"values": {"NEW": "1"}, "previews": for_previews}
    refused(await followed.guest.call("POST", f"{STACKS}/shop/env", change), "needs the role deployer")
    refused(await followed.ci.call("POST", f"{STACKS}/billing/env", change), "is not a stack of user ci")
    reply = accepted(await followed.ci.call("POST", f"{STACKS}/shop/env", change))
    assert [build["stack"] for build in reply["builds"]] == [CART if for_previews else "shop"]
    assert ("", "NEW", "1") in followed.state.follows["shop"].settings.entries(previews=for_previews)


@pytest.mark.parametrize(
    "change",
    [
        {"url": "https://other.test/shop.git"},
        {"token": ""},
        {"webhook": True},
        {"read_as_compose": True},
        {"add_routes": ["web=shop.test"]},
        {"remove_routes": ["shop.test"]},
        {"limits": {"memory": 1 << 40}},
        *(
            {"settings": {key: value}}
            for key, value in (("branch", "cart"), ("preview_grants", ["managers"]))
        ),
    ],
)
async def test_the_options_stay_with_admins(followed: Team, change: dict) -> None:
    before = followed.state
    refused(await followed.ci.call("POST", f"{STACKS}/shop/follow", change), "only an admin")
    refused(await followed.ci.call("POST", f"{STACKS}/{CART}/follow", change), "is a preview", 400)
    assert followed.state is before


async def test_a_deployer_does_not_begin_to_follow(team: Team) -> None:
    for body in ({}, {"url": "https://git.test/shop.git"}):
        refused(await team.ci.call("POST", f"{STACKS}/shop/follow", body), "only an admin can follow")


@pytest.mark.parametrize("command", [c.ChangeVariables, c.RequestPoll])
async def test_the_leader_checks_the_stack_too(followed: Team, command: type) -> None:
    for name, stack in (("ci", "billing"), ("ci", OTHER_CART), ("guest", "shop"), ("guest", CART)):
        with pytest.raises(PermissionDenied):
            admit(0, followed.state, command(stack=stack), {}, Caller(user_id=name, user=name))


async def test_only_commits_change_a_preview(followed: Team) -> None:
    refused(await update(followed.ci, f"{CART}_web", container(User="0")), "is not in a stack of user ci")
    refused(await deploy(followed.ci, CART, Services=[web(CART)]), "is not a stack of user ci")


@pytest.mark.parametrize(
    "path", ["/services", "/tasks", "/events", "/swarmpy/v1/summary", "/swarmpy/v1/follows"]
)
async def test_a_viewer_sees_a_preview_as_it_sees_the_stack(followed: Team, path: str) -> None:
    text = json.dumps(accepted(await followed.guest.call("GET", f"{path}?since=0&until=4000000000")))
    assert (CART in text, "billing" in text, "marked" in text) == (True, False, False)


@pytest.mark.parametrize("name", ["guest", "auditor"])
async def test_a_viewer_reads_no_stored_value_in_a_spec(followed: Team, name: str) -> None:
    for stack in ("shop", CART):
        for path in (f"/services/{stack}_web", f"{STACKS}/{stack}/releases/1"):
            assert VALUE in str(accepted(await followed.ci.call("GET", path)))
            text = str(accepted(await followed.users[name].call("GET", path)))
            assert ("marked" in text, "'auth': 'me:***'" in text, "'team': 'blue'" in text) == (
                False,
                True,
                True,
            )


async def test_a_previews_history_is_read_from_when_its_stack_was_given(followed: Team) -> None:
    followed.admin.control.evolve([Put(replace(followed.state.users["guest"], stacks_added=(("shop", 5),)))])
    user = followed.state.users["guest"]
    rights = Rights(View(user).of(followed.state), user)
    assert [rights.may_read(CART, 4), rights.may_read(CART, 5), rights.may_read(OTHER_CART, 5)] == [
        False,
        True,
        False,
    ]
