"""Produces each status whose reason was only in its text up to 0.4.0.

To print statuses-0.4.0.json, take this file from 0.6.0, where it imports only what 0.4.0 has, and run it as a script in
a checkout of 0.4.0.
"""

import json
from dataclasses import asdict

from msgspec.structs import replace

from swarmpy.api.summary import problem_row
from swarmpy.model import lifecycle
from swarmpy.model.errors import OutOfSequence
from swarmpy.plan.agent.tasks.reconcile import UNHEALTHY
from swarmpy.plan.canary.status import BY_USER
from swarmpy.plan.diagnostics.drain_progress import departures
from swarmpy.plan.nodes import duplicates
from swarmpy.plan.volumes import waits
from tests.plan.harness import PlanHarness, make_node, spec
from tests.plan.orchestrator.moves import ROUTED, on_w1, web
from tests.plan.orchestrator.routed_site import VOLUME, Site
from tests.plan.problems.node_losses import HOST_PORT, PINNED, each, reserving, without
from tests.plan.volumes.harness import VolumeHarness, stateful


def pending_error(**options):
    cluster = PlanHarness(make_node("w2"))
    tasks = cluster.live(cluster.create(spec("web", 2, **options)))
    return next(task.status.err for task in tasks if not task.node_id)


def failed_update(**options):
    site = Site(**options)
    site.release("app:2")
    site.stop_old()
    site.crash(site.newest())
    return site.service.update.message


def finding(text):
    cluster = VolumeHarness(new=True)
    cluster.deploy(text)
    [problem] = each(cluster)
    return problem_row(problem)


def departure(*, spare):
    stage, _, _ = on_w1(web("stop-first", 1, **ROUTED), spare=spare)
    stage.set_node("w1", availability="drain")
    stage.advance(1000)
    [found] = departures(stage.state, stage.state.nodes["node-w1"], stage.now)
    return asdict(found)


def samples():
    """Return the statuses by their kind, and then by the reason that a reader must find in them."""
    single = PlanHarness(replace(make_node("w1"), manager_address="x"))
    single.create(spec("web"))
    quorum, service = map(problem_row, without(single, "w1"))
    return {
        "pending": {
            "resources": pending_error(template=reserving(5)),
            "host-port": pending_error(EndpointSpec=HOST_PORT),
            "max-replicas": pending_error(template={"Placement": {"MaxReplicas": 1}}),
            "constraints": pending_error(template=PINNED),
            "other": pending_error(template={"Placement": {"Platforms": [{"OS": "windows"}]}}),
            "volume-busy": waits.for_survey(single.state, "data", all_nodes=False).reason,
            "volume-blocked": waits.for_lost_node(single.state, ["data"], "node-w1").reason,
        },
        "update": {
            "rolled-back": failed_update(),
            "may-have-migrated": failed_update(mount=VOLUME, affinity="auto"),
            "other": failed_update(routes=""),
        },
        "finding": {
            "stays-down": finding(spec("web", 2, template=PINNED)),
            "degraded": finding(spec("web", 3, template=reserving(5))),
            "loses-data": finding(stateful(affinity="preferred")),
            "loses-quorum": quorum,
            "down-without-quorum": service,
        },
        "departure": {"serves-routes": departure(spare=False), "": departure(spare=True)},
        "duplicate": {"fd00::2": duplicates.notice("fd00::1", "fd00::2")},
        "error": {"stale-version": OutOfSequence().message},
        "constants": [
            lifecycle.MESSAGE_LEFT,
            lifecycle.MESSAGE_SHUTTING_DOWN,
            lifecycle.MESSAGE_ENFORCED,
            UNHEALTHY,
            *BY_USER,
        ],
    }


if __name__ == "__main__":
    print(json.dumps(samples(), indent=2))
