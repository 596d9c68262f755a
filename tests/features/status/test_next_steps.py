"""Every kind of problem has a next command, which exists, changes nothing and states who may run it."""

import re
import shlex

import pytest

from swarmpy.client.api import ApiError, Client
from swarmpy.features.status.plan.next_steps import STEPS, next_step
from swarmpy.model import conditions
from swarmpy.plan.problem_types import Problem
from swarmpy.state.cluster_state import ClusterState
from tests.conventions import ROOT

PROBLEMS = (ROOT / "docs/reference/problems.md").read_text().partition("\n## Risks")[0]
HOST_PROGRAMS = ("journalctl -u ", "dmesg --ctime --level ", "swarmpy doctor")


def kinds_in(table):
    return {kind for cell in re.findall(r"(?m)^\| (`[^|]*)", table) for kind in re.findall(r"`(.*?)`", cell)}


def test_every_kind_in_the_manual_has_a_step_of_its_own():
    def step_for(kind):
        problem = Problem(kind=kind, subject="", name="web", severity="warning", label="", fix="")
        return next_step(ClusterState(), problem)

    general = step_for("unheard-of")
    assert general.command == "swarmpy doctor --cluster"
    kinds = kinds_in(PROBLEMS) | conditions.LABELS.keys()
    assert {kind for kind in kinds if step_for(kind) == general} == {"root-ca"}


@pytest.mark.parametrize("kind", sorted({step: kind for kind, step in STEPS.items()}.values()))
async def test_a_step_only_reads_and_says_if_it_needs_an_admin(site, monkeypatch, kind):
    state = site.control.current
    link = f"services/{state.service_named('shop_web').id}"
    name = "ci" if kind == "user" else "host2"
    problem = Problem(
        kind=kind, subject="", name=name, severity="warning", label="", fix="", link=link, stack="shop"
    )
    step = next_step(state, problem)
    if step.node:
        assert (step.node, step.admin, step.command.startswith(HOST_PROGRAMS)) == ("host2", True, True)
        return
    methods, statuses = set(), set()
    request, refusal = Client._request, ApiError.__init__

    def send(client, method, *args, **more):
        methods.add(method)
        return request(client, method, *args, **more)

    def refuse(error, status, *args):
        statuses.add(status)
        refusal(error, status, *args)

    monkeypatch.setattr(Client, "_request", send)
    monkeypatch.setattr(ApiError, "__init__", refuse)
    del site.control.open_stream
    program, *words = shlex.split(step.command)
    for user in (site.rig, site.team.guest):
        _, text = await site.team.run(program, user, *words)
        assert "Usage:" not in text
    assert (methods, 403 in statuses) == ({"GET"}, step.admin)
    assert site.control.current is state


async def test_a_name_is_quoted_for_the_shell(site):
    problem = Problem(kind="reboot", subject="", name="a; b {c}", severity="warning", label="", fix="")
    assert shlex.split(next_step(site.control.current, problem).command)[-1] == problem.name
