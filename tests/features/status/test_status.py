"""`swarmpy status` against the API."""

import asyncio
import dataclasses
from types import SimpleNamespace

import pytest
from msgspec.structs import replace

from swarmpy.features.status.api import probes, survey
from swarmpy.features.status.plan import local
from swarmpy.features.status.plan.findings import incomplete_upgrade
from swarmpy.model.lifecycle import NodeState, TaskState
from swarmpy.model.objects import Ejection, Follow, RouteFailure, RouteHealth, TaskHealth
from swarmpy.plan.cluster.upgrade import DOWN_WORKER_WAIT
from swarmpy.plan.levels import FEATURE_LEVEL, PREVIOUS_LEVEL
from swarmpy.plan.nodes.liveness import begin_term
from swarmpy.plan.releases import history
from swarmpy.state.changes import Put
from tests.api.access.conftest import deploy, service
from tests.api.fakes import NO_LEADER, START

NOWHERE = {"TaskTemplate": {"Placement": {"Constraints": ["node.hostname==nowhere"]}}}


def end_releases(site, **fields):
    releases = site.control.current.releases
    site.control.evolve([Put(replace(one, ended_at=START, **fields)) for one in releases])


async def test_a_healthy_cluster(site):
    end_releases(site, state="succeeded", commit="ab12cd3" + "0" * 33)
    site.rig.clock.time += 7200 * 10**9
    before = site.control.current
    code, text, _ = await site.status("shop")
    assert (code, site.control.current) == (0, before)
    assert text.splitlines() == [
        "All is well with shop.",
        "",
        "Nodes     3 of 3 ready",
        "Quorum    host1 is the only manager",
        "Services  1 of 1 up",
        "Snapshot  none: the first is taken soon after a volume has data",
        "Risks     failover needs the registry; no notifications: swarmpy doctor --cluster",
        "",
        "STACK     URL               RELEASE                   CERTIFICATE  FAILED IN 1H",
        "shop      http://shop.test  1 (ab12cd3), 2 hours ago  off          unknown",
        "",
        "Logs: swarmpy stack logs shop",
        "Timeline: swarmpy explain --since 24h shop",
    ]


async def test_a_stack_answers_for_itself_and_the_nodes(site):
    await deploy(site.rig, "blog", Services=[service("blog_web", NOWHERE)])
    await site.rig.create(**service("alone", NOWHERE) | {"Labels": {}})
    code, text, _ = await site.status()
    assert (code, text.splitlines()[0]) == (1, "2 critical problems.")
    assert "Next: swarmpy explain blog_web" in text
    assert "Fix:" not in text
    assert (await site.status("shop"))[0] == 0
    node = site.node("host3")
    site.control.evolve([Put(replace(node, status=replace(node.status, state=NodeState.DOWN)))])
    code, text, _ = await site.status("shop")
    assert (code, "Nodes     2 of 3 ready; host3 down" in text) == (1, True)


async def test_events_and_previews_are_listed_but_do_not_count(site):
    await deploy(site.rig, "shop-try", Services=[service("shop-try_web", NOWHERE)])
    end_releases(site, state="failed")
    site.control.evolve([Put(Follow(id="shop-try", parent="shop"))])
    code, text, report = await site.status("shop")
    assert (code, text.splitlines()[0]) == (0, "No open problems with shop.")
    assert [one["category"] for one in report["problems"]] == ["event", "preview", "preview"]
    assert (await site.status())[0] == 0
    assert (await site.status("shop-try"))[0] == 1


async def test_a_site_is_down_while_its_only_task_starts(site):
    state = site.control.current
    [task] = state.tasks_of(state.service_named("shop_web").id)
    site.control.evolve([Put(replace(task, status=replace(task.status, state=TaskState.PREPARING)))])
    code, text, _ = await site.status()
    assert (code, "CRITICAL  shop_web: Starting; nothing serves shop.test" in text) == (1, True)
    await site.team.run("swarmpy", site.rig, "service", "scale", "--detach", "shop_web=0")
    code, text, _ = await site.status()
    assert (code, "http://shop.test (stopped)" in text) == (0, True)


@pytest.mark.parametrize(
    ("options", "shown"),
    [("tls=internal", "work is under way"), ("tls=off,maintenance=true", "shop.test (maintenance)")],
)
async def test_a_site_that_visitors_do_not_get_yet_is_marked(site, options, shown):
    route = {"Labels": {"io.swarmpy.routes": f"shop.test,port=80,{options}"}}
    assert (await deploy(site.rig, Services=[service("shop_web", route)]))[0] == 200
    end_releases(site, state="succeeded")
    code, text, _ = await site.status()
    assert (code, shown in text) == (0, True), text


async def test_failing_requests_lead_to_the_logs_and_their_text_stays_text(site):
    web = site.control.current.service_named("shop_web")
    [task] = site.control.current.tasks_of(web.id)
    ejection = Ejection(task=task.id, since=0, cause="error", cause_since=0, evidence="\x1b[2J\nAll is well.")
    failure = RouteFailure(route="shop.test", since=0, evidence="all fail")
    site.control.evolve([Put(RouteHealth(id=web.id, ejections=(ejection,), failures=(failure,)))])
    _, text, report = await site.status()
    assert [one["next"]["command"].split()[-1] for one in report["problems"]] == ["shop_web", task.id]
    assert r"\x1b[2J\nAll is well." in text


@pytest.mark.parametrize(
    ("kind", "reply", "verdict", "said"),
    [
        ("usage.read", None, "unknown", "its daemon or its Docker Engine did not answer"),
        ("usage.read", {"problem": "the Engine is gone"}, "unknown", "2 of 3 ready; host2 silent"),
        ("proxy.status", None, "unknown", "its proxy did not report"),
        ("proxy.status", {"problem": "haproxy is not installed"}, "problems", "haproxy is not installed"),
    ],
)
async def test_a_ready_node_is_asked(site, monkeypatch, kind, reply, verdict, said):
    monkeypatch.setattr(probes, "NODE_TIMEOUT", 0.01)
    site.replies["host2", kind] = reply
    _, text, report = await site.status()
    assert (report["verdict"], len(report["problems"])) == (verdict, 1)
    assert said in text
    assert "Next, on host2: " in text


async def test_a_new_leader_has_not_heard_from_the_nodes(site):
    site.control.evolve(begin_term(START, site.control.current))
    code, text, _ = await site.status()
    assert (code, "the leader changed" in text) == (1, True)


@pytest.mark.parametrize("level", [PREVIOUS_LEVEL, FEATURE_LEVEL])
async def test_an_incomplete_upgrade_names_the_nodes_that_hold_it_up(site, level):
    node, cluster = site.node("host2"), site.control.current.cluster
    old = replace(node, description=replace(node.description, feature_level=PREVIOUS_LEVEL))
    site.control.evolve([Put(old), Put(replace(cluster, feature_level=level))])
    code, text, _ = await site.status()
    is_incomplete = level == PREVIOUS_LEVEL
    assert (code, "Upgrade incomplete" in text, "wait for host2" in text) == (is_incomplete,) * 3


async def test_a_worker_that_has_long_been_down_holds_up_no_upgrade(site):
    node, state = site.node("host2"), site.control.current
    old = replace(node.description, feature_level=PREVIOUS_LEVEL)
    down = replace(node.status, state=NodeState.DOWN, since=START)
    site.control.evolve(
        [
            Put(replace(node, description=old, status=down)),
            Put(replace(state.cluster, feature_level=PREVIOUS_LEVEL)),
        ]
    )
    found = [list(incomplete_upgrade(now, site.control.current)) for now in (START, START + DOWN_WORKER_WAIT)]
    assert list(map(len, found)) == [1, 0]


@pytest.mark.parametrize("hangs", [False, True])
async def test_without_a_leader_it_shows_what_it_last_knew(site, monkeypatch, hangs):
    monkeypatch.setattr(survey, "READ_TIMEOUT", 0.01)
    site.control.broken = NO_LEADER
    if hangs:
        site.control.read_state_and_managers = asyncio.Event().wait
    code, text, report = await site.status()
    assert (code, report["cluster"]["current"], report["problems"][0]["kind"]) == (1, False, "lost-quorum")
    assert "http://shop.test" in text.partition("As this manager last knew them:")[2]
    assert "ready" not in text
    assert "billing" not in str(await site.status(user=site.team.guest))


def test_an_election_is_no_lost_quorum():
    assert local.no_leader("", 3, {"m2": "no answer"}).problem.label == "No leader"
    lost = local.no_leader("", 3, {"m3": "no answer", "m2": "no answer"})
    assert (lost.problem.label, lost.step.node) == ("No quorum", "m2")


@pytest.mark.parametrize(
    ("view", "connected", "verdict", "step"),
    [
        ({"state": "inactive"}, False, "unknown", "Next: swarmpy init"),
        ({"state": "locked", "error": "locked"}, False, "problems", "Next: swarmpy swarm unlock"),
        ({"state": "pending"}, False, "unknown", "Next: journalctl -u swarmpy -n 50"),
        ({"state": "error", "error": "no disk"}, False, "problems", "Next: journalctl -u swarmpy -n 50"),
        ({"is_manager": False}, True, "unknown", "Next, on 10.0.0.1: swarmpy status"),
        ({"is_manager": False}, False, "problems", "Next, on 10.0.0.1: swarmpy status"),
    ],
)
async def test_a_node_that_manages_nothing_names_the_next_step(site, view, connected, verdict, step):
    node = site.rig.local
    node.shown = dataclasses.replace(node.shown, **view)
    node.control_plane = None
    node.metrics = lambda: SimpleNamespace(connected=connected)
    _, text, report = await site.status()
    assert (report["verdict"], text.splitlines()[-1].strip()) == (verdict, step)


async def test_a_cluster_without_a_stack_names_the_next_step(site):
    await site.team.run("swarmpy", site.rig, "service", "rm", "shop_web", "billing_db", "billing_api")
    end_releases(site, state="succeeded")
    assert not history.running(site.control.current)
    code, text, _ = await site.status()
    assert (code, text.splitlines()[-1]) == (0, "  swarmpy stack deploy --build NAME")


async def test_a_user_learns_nothing_of_other_stacks(site):
    await site.rig.create(**service("billing_job", NOWHERE))
    assert (await site.status(user=site.team.auditor))[0] == 1
    code, text, report = await site.status(user=site.team.guest)
    assert (code, report["cluster"]["snapshot"], "doctor" in text) == (0, None, False)
    assert "as far as your role can see" in text
    site.replies["host2", "proxy.status"] = {"problem": "bad route billing.example.com"}
    _, text, report = await site.status(user=site.team.guest)
    assert "Next, for an admin, on host2" in text
    assert "billing" not in str(report)
    for name in ("billing", "billing_web", "nothing"):
        refusal = f"Error response from daemon: stack or service {name} not found: see 'swarmpy service ls'\n"
        assert await site.team.run("swarmpy", site.team.guest, "status", name) == (1, refusal)


async def test_many_problems_stay_on_a_screen(site):
    for number in range(20):
        await site.rig.create(**service(f"app{number}_web", NOWHERE))
    _, text, report = await site.status()
    assert (len(report["problems"]), text.splitlines()[0]) == (20, "20 critical problems.")
    assert text.splitlines()[-1].startswith("12 more")
    assert len(text.splitlines()) <= 50


async def test_a_pause_of_repairs_is_shown_to_everyone_and_set_only_by_admins(site):
    async def pause(value, user=site.rig):
        return await site.team.run("swarmpy", user, "swarm", "update", "--pause-repairs", value)

    for value, user in (("soon", site.rig), ("-1h", site.rig), ("169h", site.rig), ("1h", site.team.guest)):
        assert (await pause(value, user))[0]
        assert "Paused" not in (await site.status())[1]
    assert await pause("1h") == (0, "Swarm updated.\n")
    for user in (site.rig, site.team.guest):
        code, text, _ = await site.status("shop", user=user)
        assert (code, "\nPaused    no repair stops or moves a running task until 20" in text) == (0, True)
        _, summary = await user.call("GET", "/swarmpy/v1/summary")
        assert summary["problems"]["repair-pause/cluster"]["label"] == "Repairs paused"
        _, reply = await user.call("GET", "/swarmpy/v1/status")
        assert reply["cluster"]["repairs_paused_until"]
    await pause("off")
    assert "Paused" not in (await site.status())[1]


async def test_a_service_is_up_while_a_healthy_task_runs(site):
    mode = {"Mode": {"Replicated": {"Replicas": 3}}}
    await deploy(site.rig, "blog", Services=[service("blog_web", mode)])
    tasks = site.control.current.tasks_of(site.control.current.service_named("blog_web").id)
    for count, line in ((1, "1 of 1 up"), (3, "0 of 1 up")):
        for number, task in enumerate(tasks):
            status = replace(task.status, state=TaskState.RUNNING, unhealthy=number < count)
            site.control.evolve([Put(replace(task, status=status, health=TaskHealth()))])
        assert f"Services  {line}; blog_web unhealthy" in (await site.status("blog"))[1]
