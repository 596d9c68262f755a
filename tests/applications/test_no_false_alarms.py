"""A healthy Django site on a rough day: no task is replaced, and nothing is notified.

Each replica runs one view at a time, so this needs an idle host. On a busy one the site really fails.
"""

import json
import random
import time
from collections import Counter
from pathlib import Path

import pytest

from swarmpy.features.routes.plan.health_problems import DELAYS
from swarmpy.lab import nodes
from swarmpy.model.specs import SECOND
from tests.applications import catalog, client
from tests.applications.deployment import STACK, WEB, deployed
from tests.features.git.lab_site import Site, site

__all__ = ["site"]

pytestmark = [
    pytest.mark.lab,
    pytest.mark.alone,
    pytest.mark.full,
    pytest.mark.ssh,
    pytest.mark.applications,
    pytest.mark.timeout(1200),
]

ROUND_SECONDS, RESTART_ROUND = 10, 6
ROUNDS = RESTART_ROUND + (max(DELAYS.values()) // SECOND + 60) // ROUND_SECONDS
"""After the database's restart, an ejection has a minute to begin, and then the longest delay of a notification."""
ABANDONED = f"/poll/{2 * client.TIMEOUT}"


def extra_pages(chance: random.Random) -> list[str]:
    """Return what visitors ask for at once, beside the client's steady writes and reads."""
    pages = ["/"] * chance.choice((0, 0, 5, 20))
    pages += ["/broken"] * chance.choice((0, 1, 2, 6))
    pages += chance.choice(([], [], [], ["/slow/1"] * 3, ["/slow/4"], ["/slow/15"]))
    pages += ["/poll/25", "/stream/40", ABANDONED] * chance.choice((0, 5, 30))
    chance.shuffle(pages)
    return pages


@pytest.mark.parametrize("site", [1], indirect=True)
def test_uneven_load_slow_pages_streams_long_polls_a_broken_url_and_a_database_restart(
    site: Site, tmp_path: Path
) -> None:
    chance = random.Random(1)
    lab = site.cluster.lab
    with deployed(site.cluster, catalog.DJANGO, tmp_path) as deployment:
        deployment.swarmpy("service", "scale", f"{WEB}=3", f"{STACK}_worker=0")  # it forks for every write
        tasks = deployment.tasks()
        earlier = len(site.messages.read_text().splitlines())  # the first start may precede the database's
        for number in range(ROUNDS):
            deployment.client.visit(extra_pages(chance))
            if number == RESTART_ROUND:
                deployment.swarmpy("service", "update", "--force", "--detach", f"{STACK}_db")
            time.sleep(ROUND_SECONDS)
        exchanges = deployment.collect()
        print(Counter((one.request.split("/")[1], one.status) for one in exchanges))
        for node in lab.members:
            log = nodes.log_path(lab, node, "daemon").read_text().splitlines()
            print(node.name, *(line for line in log if "ejected" in line), sep="\n")
        assert deployment.tasks() == tasks
        messages = map(json.loads, site.messages.read_text().splitlines()[earlier:])
        assert [one["message"] for one in messages if one["type"] != "success"] == []
        assert any(one.unavailable == "db" for one in exchanges)
        failed = (
            one for one in exchanges if one.failed and one.request not in ("GET /broken", f"GET {ABANDONED}")
        )
        assert [str(one) for one in failed if one.unavailable != "db"] == []
