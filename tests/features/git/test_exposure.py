"""A followed stack opens no port, keeps its routes' restrictions, and gives previews no default password."""

import re
import shlex

import pytest
from msgspec.structs import replace

from swarmpy.features.stacks.plan.settings import deployment
from swarmpy.model import commands as c
from swarmpy.model.labels import routes
from swarmpy.sim.checkers import invariants
from swarmpy.state.changes import Delete, Put
from tests.features.git.commits import commits
from tests.sim.selection import combinations

__all__ = ["commits"]

SHOP = 'services:\n  web: {image: "app:1", expose: [80]}\n  db: {image: "db:1", ports: ["5432"]}\n'
ROUTED = SHOP.replace("expose: [80]", 'x-routes: ["shop.test,port=80"]')
WARNING = "route shop.test is less protected: allow is dropped"


def published(commits):
    return [port.target_port for one in commits.state.services for port in one.view.ports]


@pytest.mark.parametrize("forgotten", ["the history", "the record, as by 0.6.0"])
@pytest.mark.parametrize("is_stored", [True, False])
def test_a_port_that_was_left_out_stays_closed_until_it_is_granted(commits, is_stored, forgotten):
    commits.grant("host=shop.test")
    if is_stored:
        commits.follow("web=shop.test")
    commits.push(SHOP if is_stored else ROUTED)
    if is_stored:
        commits.follow(removed=["shop.test"])
        commits.push()
    if forgotten == "the history":
        commits.put(*(Delete("release", one.id) for one in commits.releases))
    else:
        commits.put(Put(replace(commits.state.follows["s"], has_closed_ports=False)))
    assert "are not published: s_db (5432)" in commits.push(SHOP.replace("app:1", "app:2"))
    commits.push(SHOP.replace("db: {", "renamed: {"))
    assert "--route" in commits.push(SHOP.replace('"5432"', '"5432:5432"'), "failed")
    assert published(commits) == []
    commits.grant("port=0")
    commits.push(SHOP)
    assert published(commits) == [5432]


def test_a_port_that_is_open_stays_open(commits):
    commits.grant("port=0")
    commits.push(SHOP)
    commits.grant()
    commits.follow("web=shop.test")
    commits.push()
    commits.follow(removed=["shop.test"])
    commits.push()
    commits.push(SHOP.replace("app:1", "app:2"))
    assert published(commits) == [5432]


def test_a_commit_names_what_it_loosens(commits):
    commits.grant("host=shop.test")
    assert "less protected" not in commits.push(ROUTED.replace("port=80", "port=80,allow=10.0.0.0/8"))
    assert "shop.test,allow=all s_web' lifts it" in commits.push(ROUTED)
    assert commits.push(ROUTED.replace("port=80", "port=80,allow=all")).count(WARNING) == 1
    assert WARNING not in commits.push()


@pytest.mark.parametrize("is_stored", [True, False])
def test_a_stored_route_names_what_it_loosens_at_once(commits, is_stored):
    commits.grant("host=shop.test")
    if is_stored:
        commits.follow("web=shop.test,allow=10.0.0.0/8")
    commits.push(SHOP if is_stored else ROUTED.replace("port=80", "port=80,allow=10.0.0.0/8"))
    for option, expected in (("allow=all", [WARNING]), ("compress=true", [])):
        settings = deployment.with_flags(commits.state, "s", [f"web=shop.test,{option}"], [])
        assert list(deployment.loosened(commits.state, settings)) == expected


RESTRICTIONS = {
    "allow": "10.0.0.0/8",
    "basic-auth": "ann:$6$salt$" + "a" * 86,
    "deny": "10.1.0.0/16",
    "rate-limit": "5/s",
}
LOCAL = "allow=10.0.0.0/8"


def with_routes(*texts):
    return SHOP.replace("expose: [80]", f"x-routes: {[text.replace('$', '$$') for text in texts]}")


def restrictions(commits, service="s_web"):
    return {
        route.address: [f"{key}={value}" for key, value in routes.options_of(route) if key in RESTRICTIONS]
        for route in commits.state.service_named(service).view.routes
    }


@pytest.mark.parametrize(
    ("key", "origin"),
    combinations(RESTRICTIONS, ["the file", "the file, for another host", "a flag", "a manual change"]),
)
def test_a_route_that_is_given_again_keeps_a_restriction_until_it_is_lifted(commits, origin, key):
    option = f"{key}={RESTRICTIONS[key]}"
    text = with_routes("shop.test,port=80")
    if origin == "a flag":
        commits.follow(f"web=shop.test,{option}")
    elif origin == "a manual change":
        commits.follow("web=shop.test")
        commits.push(text)
        web = commits.state.service_named("s_web")
        spec = web.spec.replace("shop.test,port=80", f"shop.test,port=80,{option}")
        commits.submit(c.UpdateService(service=web.id, version=web.version, spec=spec))
        commits.settle()
    else:
        text = with_routes(f"{'shop.test' if origin == 'the file' else 'localhost'},port=80,{option}")
    for flag, expected in (
        ("compress=true", [option]),
        ("sticky=true", [option]),
        (f"{key}={routes.RESTRICTIONS[key]}", []),
        ("compress=true", []),
    ):
        commits.follow(f"web=shop.test,{flag}")
        commits.push(text)
        assert restrictions(commits) == {"shop.test": expected}


def test_a_file_lifts_its_own_restriction_from_a_stored_route(commits):
    commits.grant("host=shop.test")
    commits.push(with_routes(f"shop.test,port=80,{LOCAL}"))
    commits.follow("web=shop.test,compress=true")
    assert "less protected" not in commits.push()
    assert WARNING not in commits.push(ROUTED)
    assert WARNING in commits.push(with_routes("shop.test,port=80,allow=all"))
    assert restrictions(commits) == {"shop.test": []}


def test_a_stored_restriction_outlasts_unfollowing(commits):
    commits.follow(f"web=shop.test,port=80,{LOCAL}")
    commits.push(SHOP)
    commits.submit(c.UnfollowStack(stack="s"))
    commits.follow("web=shop.test,port=80")
    commits.push(SHOP)
    assert restrictions(commits) == {"shop.test": [LOCAL]}


def test_a_protected_path_does_not_fall_to_the_stored_route(commits):
    text = with_routes("localhost,port=80", f"localhost/admin,port=80,{LOCAL}", "localhost/open,port=80")
    commits.follow("web=shop.test")
    assert "grant add s host=shop.test" in commits.push(text, "failed")
    commits.grant("host=shop.test")
    commits.push()
    assert restrictions(commits) == {"shop.test": [], "shop.test/admin": [LOCAL]}
    commits.grant()
    commits.follow("web=shop.test/admin", "web=shop.test/admin/hook,allow=all", "web=shop.test/admin/x")
    commits.push()
    assert [address for address, found in restrictions(commits).items() if found] == [
        "shop.test/admin",
        "shop.test/admin/x",
    ]


def test_a_restriction_follows_its_address_to_another_service_and_to_a_preview(commits):
    commits.follow("db=shop.test,port=80", previews="cart", preview_domain="p.test")
    commits.push(with_routes(f"shop.test,port=80,{LOCAL}"))
    assert restrictions(commits, "s_db") == {"shop.test": [LOCAL]}
    [preview] = [one.id for one in commits.state.follows if one.parent]
    commits.push(with_routes(f"shop.test,port=80,{LOCAL}"), stack=preview)
    assert restrictions(commits, f"{preview}_db") == {"cart.p.test": [LOCAL]}


def test_a_host_that_moves_to_another_stack_keeps_its_restrictions(commits):
    commits.follow(f"web=shop.test,port=80,{LOCAL}")
    commits.push(SHOP)
    settings = deployment.with_flags(commits.state, "new", ["web=shop.test,after=s_web"], [])
    assert settings.routes["shop.test"].options["allow"] == ("10.0.0.0/8",)


@pytest.mark.parametrize(
    ("keys", "path"),
    [
        ('environment: ["A=${ADMIN_PASSWORD}", "B=$COLOUR"]', ""),
        ('command: "${ADMIN_PASSWORD:-admin}"', ""),
        ("environment: [ADMIN_PASSWORD, COLOUR]", ""),
        ("env_file: .env", ""),
        ("env_file: web.env", "web.env"),
        ("env_file: [{path: absent.env, required: false}]", "absent.env"),
    ],
)
def test_a_preview_fails_until_it_has_its_own_value_for_a_credential(commits, keys, path):
    for name in (".env", "web.env"):
        (commits.folder / name).write_text("ADMIN_PASSWORD=admin\n")
    commits.follow(previews="cart", preview_domain="p.test")
    values = {"ADMIN_PASSWORD": "correct-horse", "COLOUR": "blue"}
    commits.submit(c.ChangeVariables(stack="s", path=path, values=values, deploy=False))
    commits.submit(c.ChangeVariables(stack="s", path="unused.env", values={"A_KEY": "1"}, deploy=False))
    text = f"services:\n  web:\n    image: app:1\n    {keys}\n"
    commits.push(text)
    [preview] = [one.id for one in commits.state.follows if one.parent]
    output = commits.push(text, "failed", preview)
    assert "correct-horse" not in output
    [command] = set(re.findall("their own with `(.*?)`", output))
    place = ["--path", path] if path else []
    assert shlex.split(command)[3:] == ["set", "--previews", *place, "s", "ADMIN_PASSWORD=VALUE"]
    assert commits.state.service_named(f"{preview}_web") is None
    empty = {"ADMIN_PASSWORD": ""}
    commits.submit(c.ChangeVariables(stack="s", previews=True, path=path, values=empty, deploy=False))
    commits.push(text, stack=preview)


def test_a_preview_does_not_fall_back_on_the_committed_file_of_a_stored_secret(commits):
    (commits.folder / "key").write_text("placeholder")
    commits.follow(previews="cart", preview_domain="p.test")
    commits.submit(c.ChangeVariables(stack="s", path="key", content=b"real", deploy=False))
    text = "services: {web: {image: 'app:1', secrets: [key]}}\nsecrets: {key: {file: key}}"
    commits.push(text)
    [preview] = [one.id for one in commits.state.follows if one.parent]
    assert "env set --previews --path key --value-file FILE" in commits.push(text, "failed", preview)
    commits.submit(c.ChangeVariables(stack="s", previews=True, path="key", content=b"own", deploy=False))
    commits.push(text, stack=preview)


def test_network_mode_none_needs_no_grant_also_in_a_preview(commits):
    commits.follow(previews="cart", preview_domain="p.test")
    text = "services: {web: {image: 'app:1', network_mode: none, ports: ['80:80']}}"
    assert "services.web.ports is ignored" in commits.push(text)
    commits.push(text, stack=next(one.id for one in commits.state.follows if one.parent))
    targets = [[one.target for one in item.view.task_template.networks] for item in commits.state.services]
    assert targets == [["none"], ["none"]]
    assert not invariants.check(commits.state)


@pytest.mark.parametrize("port", ["9200", "9200:9200"])
@pytest.mark.parametrize("opens", [True, False])
def test_a_new_stack_without_a_way_in_stops_but_not_its_preview(commits, port, opens):
    text = f"services: {{web: {{image: 'owncloud/ocis:7', ports: ['{port}']}}}}"
    commits.follow(previews="cart", preview_domain="p.test")
    output = commits.push(text, "failed")
    assert "'swarmpy set s closed-ports'" in output
    commits.push(text, stack=next(one.id for one in commits.state.follows if one.parent))
    if opens:
        commits.grant(*re.findall("grant add s (.*?)'", output)[:1])
    else:
        commits.submit(c.SetChoices(name="s", choices=("closed-ports",)))
    for image in ("ocis:7", "ocis:8"):
        commits.push(text.replace("ocis:7", image))
        assert published(commits) == ([9200] if opens else [])
