"""Changes of the stored variables: what is stored, which commit is deployed, and what stays hidden."""

import json
from contextlib import asynccontextmanager

import pytest
from hypothesis import given
from hypothesis import strategies as st
from msgspec.structs import replace

from swarmpy.features.git.leader.pinning import Pinning
from swarmpy.features.git.plan import deployment, status, variables
from swarmpy.features.git.port import Checkout, Project
from swarmpy.model import commands as c
from swarmpy.model.errors import ClusterError, FailedPrecondition
from swarmpy.model.labels import NAMESPACE_LABEL
from swarmpy.model.objects import Release
from swarmpy.plan.access.masking import Mask
from swarmpy.plan.problem_types import Facts
from swarmpy.plan.releases import history
from swarmpy.sim.fakes.git import SimGit
from swarmpy.state.changes import Put
from tests.features.git.followed_stack import FOLLOW, HTTPS, git
from tests.features.git.plan_harness import CART, REPOSITORY, SETTINGS, Harness

__all__ = ["git"]

ENV = "/swarmpy/v1/stacks/shop/env"
PINNED = f"web:1@sha256:{'a' * 64}"


def spec(image=PINNED):
    container = {"Image": image, "Env": ["KEY=changethis", "PORT=80"]}
    return {
        "Name": "shop_backend",
        "Labels": {NAMESPACE_LABEL: "shop"},
        "TaskTemplate": {"ContainerSpec": container},
    }


class Upgraded(Harness):
    """A stack that has run the commit "a" since before the upgrade."""

    def __init__(self, **changes):
        super().__init__(**changes)
        self.submit(c.CreateService(id="s1", spec=json.dumps(spec())))
        self.deploy("a")

    def deploy(self, commit, state="succeeded"):
        self.poll(commit)
        self.end(
            release=Release(id=commit, stack="shop", source="deploy", commit=commit, applied=1),
            digests={"web:1": "1"},
        )
        self.put(Put(replace(self.state.releases[commit], state=state, ended_at=self.now)))
        self.submit(c.SettleBuilds())

    def roll_back(self):
        first = self.state.releases["a"]
        number = history.latest(self.state, "shop").number + 1
        self.put(Put(replace(first, id="undo", number=number, source="rollback", restores=first.number)))

    def change(self, **fields):
        self.submit(c.ChangeVariables(stack="shop", **fields))

    @property
    def settings(self):
        return self.state.follows["shop"].settings


@pytest.mark.parametrize("event", ["rollback", "failed release", "failed commit"])
def test_a_change_deploys_the_commit_that_runs_until_the_next_push(event):
    h = Upgraded(images=True)
    if event == "failed commit":
        h.poll("b")
        h.end("failed")
    else:
        h.deploy("b", "succeeded" if event == "rollback" else "failed")
        h.roll_back()
    for value in "12":
        h.change(values={"A": value})
        h.poll("b")
        h.end(digests={"web:1": "1"})
        h.poll("b", digests={"web:1": "moved"})
    h.poll("c")
    assert h.builds()[2:] == [("a", "succeeded"), ("a", "succeeded"), ("c", "building")]


def test_a_commit_that_was_building_starts_over_afterwards():
    h = Upgraded()
    h.poll("b")
    h.change(values={"A": "1"})
    h.poll("b")
    h.end()
    h.poll("b")
    assert h.builds()[1:] == [("b", "superseded"), ("a", "succeeded"), ("b", "building")]


async def test_a_change_keeps_the_images_that_run_and_goes_on_watching_their_tags():
    h = Upgraded(images=True)
    h.change(values={"A": "1"})
    wanted = spec("web:1")
    h.end(
        digests=await Pinning(h.state, status.last_build(h.state, "shop"), SimGit(), {}, print).pin_all(
            [wanted]
        )
    )
    assert deployment.image_of(wanted) == PINNED
    h.poll("a", digests={"web:1": "moved"})
    assert status.last_build(h.state, "shop").for_images


@pytest.mark.parametrize("event", ["removed", "deployed by hand"])
def test_a_stack_that_runs_no_commit_is_left_alone(event):
    h = Upgraded()
    if event == "removed":
        h.submit(c.RemoveService(service="s1"))
    else:
        h.put(Put(Release(id="hand", stack="shop", number=9, source="deploy", commit="a", dirty=True)))
    h.change(values={"A": "1"})
    assert (h.builds(), h.settings.variables) == ([("a", "succeeded")], {"A": "1"})


def test_a_preview_that_lacked_its_file_is_tried_again_and_production_is_not():
    h = Upgraded()
    h.poll("a", cart="x")
    h.end("failed", CART)
    h.change(previews=True, path="./api/.env", values={"A": "1"})
    assert (h.builds(), h.builds(CART)[-1]) == ([("a", "succeeded")], ("x", "building"))
    assert (h.settings.env, h.settings.preview_env.files) == (None, {"api/.env": {"A": "1"}})
    with pytest.raises(FailedPrecondition, match="--previews"):
        h.submit(c.ChangeVariables(stack=CART, values={"A": "2"}))


@given(st.dictionaries(st.sampled_from("ABC"), st.just("old")), st.lists(st.sampled_from("ABC")))
def test_only_the_given_names_change_and_never_whether_the_dotenv_is_read(initial, toggled):
    settings = replace(SETTINGS, variables=initial)
    expected = dict(initial)
    for name in toggled:
        if expected.pop(name, None):
            change = c.ChangeVariables(stack="shop", remove=(name,))
        else:
            expected[name] = "new"
            change = c.ChangeVariables(stack="shop", path=".env", values={name: "new"})
        settings = variables.changed(settings, change)
        assert settings.variables == expected
        assert variables.reads_dotenv(expected, settings.env, previews=False) == (not initial)


@pytest.mark.parametrize(
    "fields",
    [
        {"values": {"hidden value": "1"}},
        {"values": {"A": "hidden\0"}},
        {"values": {"A": "hidden" * 30_000}},
        {"remove": ("TYPO",)},
        {"remove": ("A=hidden",)},
        {"path": "a/../../b"},
        {"path": "/etc/app.env"},
        {"path": "typo.env", "remove_file": True},
    ],
)
def test_bad_input_is_refused_without_its_value(fields):
    with pytest.raises(ClusterError) as caught:
        Upgraded().change(**fields)
    assert "hidden" not in caught.value.message


def test_a_conflict_is_a_problem_until_an_admin_switches():
    h = Upgraded(variables={"KEY": "real", "PORT": "80"})

    def conflicts():
        facts = Facts(h.now, h.now, h.state, None, frozenset(), {})
        return [problem.detail for problem in variables.conflict_problems(facts)]

    given_again = replace(h.settings, variables={"KEY": "other", "PORT": "81", "NEW": "1"})
    assert variables.replaced(h.state, "shop", given_again, previews=False).env.confirmed == ("NEW", "PORT")
    h.change(values={"NEW": "1"})
    assert conflicts() == ["services run with other values of KEY"]
    h.change(confirm=("KEY",))
    assert conflicts() == []


def test_names_and_settings_stay_readable():
    values = {
        "APP": "backend",
        "PORT": "3000",
        "DEBUG": "true",
        "PIN": "4711",
        "A": "backend-9x",
        "B": "9x-tail",
    }
    h = Upgraded(variables=values)
    h.change(path="a.env", values={"C": "in-a-file"})
    mask = Mask.of(h.state, h.state.follows["shop"], REPOSITORY, h.settings)
    assert mask.apply("shop_backend 3000 true") == "shop_backend 3000 true"
    assert mask.apply("4711 in-a-file shop_backend-9x-tail") == "*** *** shop_***"


@pytest.fixture
async def followed(rig):
    assert (await rig.call("POST", FOLLOW, HTTPS))[0] == 200
    return rig


async def test_values_are_listed_only_on_request(followed):
    assert (await followed.call("POST", ENV, {"path": "b.env", "values": {"B": "hidden"}}))[0] == 200
    assert "hidden" not in json.dumps(await followed.call("GET", ENV))
    listed = (await followed.call("GET", f"{ENV}?reveal=true"))[1]["variables"]
    assert [(row["path"], row["value"]) for row in listed] == [("", "hidden-value"), ("b.env", "hidden")]


async def test_a_refusal_stores_nothing(followed, monkeypatch):
    @asynccontextmanager
    async def check_out(_self, _repository, _commit, options):
        yield Checkout(Project(error=f"it needs {', '.join(options.erased)}"), None)

    monkeypatch.setattr(SimGit, "check_out", check_out)
    before = followed.control.current.follows["shop"]
    _, reply = await followed.call("POST", FOLLOW, {"settings": {"variables": {"B": "1"}, "images": True}})
    assert "it needs A. Nothing was stored" in reply["message"]
    assert followed.control.current.follows["shop"] == before


async def test_a_change_that_misses_a_stored_file_says_so_with_the_command(followed):
    await followed.call("POST", ENV, {"path": "api/.env", "values": {"KEY": "changethis"}})
    assert (await followed.call("POST", "/services/create", spec()))[0] == 201
    _, reply = await followed.call("POST", ENV, {"remove": ["KEY"]})
    assert "`swarmpy stack env unset --path api/.env shop KEY`" in reply["message"]
    _, reply = await followed.call("POST", ENV, {"values": {"KEY": "new", "OTHER": "1"}})
    [warning] = reply["warnings"]
    assert warning.startswith("the old value of KEY still runs in shop_backend")
    assert warning.endswith("`swarmpy stack env set --path api/.env shop KEY=VALUE`")
    listed = (await followed.call("GET", ENV))[1]["variables"]
    assert [(row["path"], row["name"]) for row in listed if row["differs_in"]] == [("", "KEY")]
    _, reply = await followed.call("POST", ENV, {"path": "api/.env", "values": {"KEY": "new"}})
    assert reply["warnings"] == []


async def test_variables_for_previews_that_are_off_get_a_warning(followed):
    _, reply = await followed.call("POST", ENV, {"previews": True, "values": {"KEY": "new"}})
    assert "previews are off" in reply["warnings"][0]


def test_a_setting_that_names_a_service_is_not_masked_but_a_password_is():
    h = Upgraded(variables={"BACKEND": "office", "DB_USER": "store", "DB_PASSWORD": "store"})
    mask = Mask.of(h.state, h.state.follows["shop"], REPOSITORY, h.settings)
    mask.reveal(["services.office", "services.store"])
    assert mask.apply("office waits for store") == "office waits for ***"
