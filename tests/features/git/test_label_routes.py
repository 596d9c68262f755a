"""Labels for other proxies in commits and previews."""

import re

import pytest

from swarmpy.model.commands import SetChoices
from tests.features.git.commits import commits
from tests.features.stacks.proxy_labels import HASH, SHOP, USERS, one_service

__all__ = ["commits"]

ANN = (f"ann:{HASH}",)
PREVIEWS = {"previews": "*", "preview_domain": "dev.test"}


def passwords(commits, stack="s"):
    specs = (one.view for one in commits.state.services if one.name.startswith(f"{stack}_"))
    return {route.address: route.basic_auth for spec in specs for route in spec.routes}


def test_the_first_try_names_the_choices_the_hosts_and_the_variables(commits):
    output = commits.push(SHOP.replace("container_name: site", "environment: ['A=${KEY?}']"), "failed")
    for text in ("--label-routes=false", "--route web=shop.test,port=8000", "variable KEY", "host=shop.test"):
        assert text in output
    assert "network" not in output
    assert "label=" not in output


def test_a_missing_variable_in_a_label_hides_no_other_obstacle_and_adds_none(commits):
    text = SHOP.replace(USERS, "${USERS?}").replace("staff@docker", "${APP?}-staff,sso@file")
    text = text.replace("labels:\n", "labels:\n      - ").replace("\n      traefik", "\n      - traefik")
    text = re.sub(r"- +(traefik\S+): ", r"- \1=", text).replace(
        "middlewares.staff", "middlewares.${APP}-staff"
    )
    output = commits.push(text.replace("${APP}", "${APP?}"), "failed")
    assert re.findall("skip-protection=(.*)", output) == ["sso@file"]
    assert "--route web=shop.test,port=8000" in output


def test_flags_need_no_grant_and_store_the_choice(commits):
    commits.follow("admin=admin.test")
    output = commits.push(SHOP)
    assert "it joins s_edge in place of edge" in output
    assert "carry no protection over" in output
    assert passwords(commits) == {"admin.test": ANN}
    assert commits.state.choices["stack/s"].values == {"no-label-routes": ("",)}
    commits.push(SHOP.replace("app", "app:2"))
    assert passwords(commits) == {"admin.test": ANN}


@pytest.mark.parametrize("flags", [(), ("admin=admin.shop.test", "web=shop.test")])
def test_a_preview_has_the_routes_and_their_protection(commits, flags):
    if not flags:
        commits.submit(SetChoices(name="s", choices=("label-routes",)))
        commits.grant("host=shop.test", "host=admin.shop.test")
    commits.follow(*flags, **PREVIEWS)
    commits.push(SHOP)
    preview = next(one.id for one in commits.state.follows if one.parent)
    commits.build(stack=preview)
    assert sorted(passwords(commits, preview).values()) == [(), ANN]


def test_a_previews_route_is_refused_like_any(commits):
    commits.follow("web=shop.test", **PREVIEWS)
    assert "skip-protection=sso@file" in commits.push(one_service("sso@file"), "failed")
    preview = next(one.id for one in commits.state.follows if one.parent)
    assert "sso@file" in commits.build("failed", preview)
    commits.submit(SetChoices(name="s_web", choices=("skip-protection=sso@file",)))
    commits.push(one_service("sso@file"))
    commits.build(stack=preview)
