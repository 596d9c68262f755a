"""Random stacks behind one route, whose specs declare only some of what their programs call."""

import random
from collections.abc import Sequence
from typing import Any, NamedTuple

from swarmpy.model.labels import NAMESPACE_LABEL, ROUTES_LABEL, dependencies
from swarmpy.model.specs import SECOND
from swarmpy.sim.fakes.applications import Program

HOST, NETWORK, STACK = "shop.test", "shop_default", "shop"
DECLARED_SHARE, CHECKED_SHARE = 0.7, 0.75


class Component(NamedTuple):
    """One service of a stack. With a `node`, it has a volume there."""

    name: str
    program: Program
    replicas: int = 1
    node: str = ""
    declares: tuple[str, ...] = ()
    has_check: bool = False

    def spec(self) -> dict[str, Any]:
        """Return its service spec. `web` has the route."""
        labels = {NAMESPACE_LABEL: STACK}
        if self.name == "web":
            labels[ROUTES_LABEL] = f"{HOST},port=80,tls=off"
        if self.declares:
            labels[dependencies.ORDER_LABEL] = ",".join(self.declares)
        container: dict[str, Any] = {"Image": self.name}
        template = {"ContainerSpec": container, "Networks": [{"Target": NETWORK}]}
        if self.has_check:
            container["Healthcheck"] = {"Test": ["CMD", "check"], "Interval": 5 * SECOND, "Retries": 5}
        if self.node:
            container["Mounts"] = [{"Type": "volume", "Source": self.name, "Target": "/data"}]
            template["Placement"] = {"Constraints": [f"node.hostname=={self.node}"]}
        mode = {"Replicated": {"Replicas": self.replicas}}
        return {"Name": self.name, "Labels": labels, "TaskTemplate": template, "Mode": mode}


def random_site(rng: random.Random, nodes: Sequence[str]) -> list[Component]:
    """Return a database, a web service and some of a cache, an API and monitoring, in order of start."""
    site: list[Component] = []

    def add(name: str, program: Program, replicas: int = 1, node: str = "") -> None:
        used = sorted({*program.calls, *program.check_calls})
        declares = tuple(one for one in used if rng.random() < DECLARED_SHARE)
        site.append(Component(name, program, replicas, node, declares, rng.random() < CHECKED_SHARE))

    def add_tier(name: str, calls: tuple[str, ...], optional: tuple[str, ...], replicas: int) -> None:
        check_calls = rng.choice(((), calls, calls + optional, calls + optional))
        add(name, Program(rng.choice((1, 1, 8, 20)), 0, calls, check_calls), replicas)

    add("db", Program(2, recovery_time=rng.choice((5, 45, 45))), node=rng.choice(nodes))
    calls: tuple[str, ...] = ("db",)
    optional: tuple[str, ...] = ()
    if rng.random() < 0.8:
        add("cache", Program(), node=rng.choice(("", "", rng.choice(nodes))))
        if rng.random() < 0.3:
            calls += ("cache",)
        else:
            optional = ("cache",)
    if rng.random() < 0.3:
        add_tier("api", calls, optional, rng.choice((1, 2)))
        calls, optional = ("api",), ()
    add_tier("web", calls, optional, rng.choice((1, 2, len(nodes), len(nodes))))
    web = len(site) - 1
    monitoring_node = rng.choice(nodes)
    for name in ("metrics", "graphs")[: rng.choice((0, 1, 2, 2))]:
        add(name, Program(), node=monitoring_node)
    if site[web].replicas == 1 and rng.random() < 0.3:  # it keeps uploads
        site[web] = site[web]._replace(node=rng.choice(nodes))
    return site
