"""`swarmpy set`: who may store a choice, where it is listed, and how long it lasts."""

import pytest
from msgspec.structs import replace

from swarmpy.model import choices as kinds
from swarmpy.model.choices import SCRATCH, ChoiceKind
from swarmpy.model.errors import FailedPrecondition
from swarmpy.model.objects import Follow
from swarmpy.plan import levels
from swarmpy.plan.admission import choices
from swarmpy.plan.diagnostics.explain import explain
from swarmpy.plan.lookup.choices import is_chosen, values
from swarmpy.state.changes import Put
from tests.api.access.calls import accepted, create, refused
from tests.api.access.conftest import Team, container, deploy, service

GUARDED = ChoiceKind(name="guarded", scope="stack", effect="it is guarded", is_inherited=False)


async def choose(rig, name, *chosen, remove=False):
    return await rig.call("POST", "/swarmpy/v1/choices", {"Name": name, "Choices": chosen, "Remove": remove})


async def test_a_deployer_sets_lists_and_ends_a_choice_without_a_release(team: Team) -> None:
    accepted(await deploy(team.ci, Services=[service("shop_web")]))
    before = team.state
    code, said = await team.run("swarmpy", team.ci, "set", "shop_web", "scratch=/a/", "scratch=//b")
    assert (code, said.splitlines()[0], said.count("has no mount at")) == (0, "shop_web", 2)
    assert values(team.state, SCRATCH, "shop_web") == ("/a", "/b")
    assert (team.state.services, team.state.releases) == (before.services, before.releases)
    removal = "swarmpy set --rm shop_web scratch=/a"
    assert removal in (await team.run("swarmpy", team.guest, "stack", "settings", "shop"))[1]
    assert removal in " ".join(explain(team.state, "shop_web").notes)
    accepted(await choose(team.admin, "billing_db", "scratch=/secret"))
    _, listed = await team.run("swarmpy", team.guest, "set")
    assert "scratch=/b" in listed
    assert "billing" not in listed
    assert (await team.run("swarmpy", team.ci, "set", "--rm", "shop_web"))[0] == 1
    assert (await team.run("swarmpy", team.ci, "set", "--rm", "shop_web", "scratch"))[0] == 0
    assert not values(team.state, SCRATCH, "shop_web")


async def test_what_is_refused_changes_nothing(team: Team, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(kinds.KINDS, GUARDED.name, GUARDED)
    accepted(await create(team.ci, "shop_web"))
    refused(await choose(team.guest, "shop_web", "scratch=/a"), "viewer")
    refused(await choose(team.ci, "billing_db", "scratch=/a"), "is no service of user ci")
    refused(await choose(team.ci, "shop", "guarded"), "ask one to run 'swarmpy set shop guarded'")
    for name, chosen, text in (
        ("shop_web", ["scratch=/a", "scrtch=/b"], "unknown choice 'scrtch': use one of"),
        ("shop_web", ["scratch"], "write scratch=VALUE"),
        ("shop_web", ["scratch=data"], "absolute path"),
        ("shop_web", ["scratch=/a\n"], "printable"),
        ("shop_web", [], "give 1 to 100"),
        ("shop/web", ["scratch=/a"], "invalid name"),
        ("shop", ["scratch=/a"], "shop is a stack"),
        ("shop_web", ["guarded"], "shop_web is a service"),
        ("shop", ["guarded=yes"], "takes no value"),
    ):
        refused(await choose(team.admin, name, *chosen), text, 400)
    refused(await choose(team.ci, "shop_web", "scratch=/a", remove=True), "no such choice", 404)
    team.admin.control.evolve([Put(replace(team.state.cluster, feature_level=levels.PREVIOUS_LEVEL))])
    with pytest.raises(FailedPrecondition, match="stored choices need swarmpy"):
        choices.COMMANDS[0].check_gate(team.state)
    assert not team.state.choices.rows


async def test_limits(team: Team, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(choices, "MAX_UNUSED_NAMES", 1)
    accepted(await choose(team.ci, "shop_a", *(f"scratch=/{n}" for n in range(choices.MAX_VALUES))))
    refused(await choose(team.ci, "shop_a", "scratch=/more"), "over 100 choices", 400)
    refused(await choose(team.ci, "shop_b", "scratch=/a"), "unused names", 400)
    accepted(await choose(team.admin, "billing_b", "scratch=/a"))


async def test_a_choice_lasts_as_long_as_its_stack(team: Team) -> None:
    (warning,) = accepted(await choose(team.ci, "shop_db", "scratch=/a"))["warnings"]
    assert "there is no service shop_db" in warning
    accepted(await create(team.ci, "shop_web"))
    for _ in range(2):
        assert "/a is scratch" in str(accepted(await create(team.ci, "shop_db"))["Warnings"])
        accepted(await team.ci.call("DELETE", "/services/shop_db"))
    accepted(await team.ci.call("DELETE", "/services/shop_web"))
    assert not team.state.choices.rows


async def test_the_choice_of_a_service_outside_a_stack_ends_with_it(team: Team) -> None:
    accepted(await team.admin.call("POST", "/services/create", {"Name": "db", **container(Image="app:1")}))
    (warning,) = accepted(await choose(team.admin, "db", "scratch=/a"))["warnings"]
    assert "db has no mount at /a" in warning
    accepted(await team.admin.call("DELETE", "/services/db"))
    assert not team.state.choices.rows


async def test_previews_and_clones_inherit(team: Team, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(kinds.KINDS, GUARDED.name, GUARDED)
    accepted(await create(team.ci, "shop_web"))
    accepted(await choose(team.admin, "shop_web", "scratch=/a"))
    accepted(await choose(team.admin, "shop", "guarded"))
    state = team.state.with_changes([Put(Follow(id="shop-pr", parent="shop"))])
    state = state.with_changes(choices.copied(state, "shop", "copy"))
    assert is_chosen(state, GUARDED, "shop")
    for stack in ("shop-pr", "copy"):
        assert values(state, SCRATCH, f"{stack}_web") == ("/a",)
        assert not is_chosen(state, GUARDED, stack)
