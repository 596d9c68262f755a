"""A followed stack opens no port, and loosens no route in silence."""

import pytest
from msgspec.structs import replace

from swarmpy.features.git.plan import stored_routes
from swarmpy.model.objects import FollowSettings
from swarmpy.plan.access.ownership import Owner
from swarmpy.state.changes import Delete, Put
from tests.features.git.commits import commits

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
    commits.push(SHOP)
    commits.follow("web=shop.test")
    commits.push()
    commits.follow(removed=["shop.test"])
    commits.push()
    commits.push(SHOP.replace("app:1", "app:2"))
    assert published(commits) == [5432]


def test_a_commit_names_what_it_loosens(commits):
    commits.grant("host=shop.test")
    assert "less protected" not in commits.push(ROUTED.replace("port=80", "port=80,allow=10.0.0.0/8"))
    assert commits.push(ROUTED).count(WARNING) == 1
    assert WARNING not in commits.push()


@pytest.mark.parametrize("is_stored", [True, False])
def test_a_stored_route_names_what_it_loosens_at_once(commits, is_stored):
    commits.grant("host=shop.test")
    settings = FollowSettings(routes={"web": "shop.test,allow=10.0.0.0/8"} if is_stored else {})
    if not is_stored:
        commits.push(ROUTED.replace("port=80", "port=80,allow=10.0.0.0/8"))
    new = {"web": "shop.test,compress=true"}
    assert list(stored_routes.loosened(Owner(commits.state, "s"), settings, new)) == [WARNING]
