"""Random network operations, and the network settings of service specs."""

import json
import random
from typing import Any

from swarmpy.model.commands import AnyCommand, CreateNetwork, RemoveNetwork
from swarmpy.model.ids import derive_id
from swarmpy.model.kinds import NETWORK
from swarmpy.model.labels import ROUTES_LABEL
from swarmpy.plan.agent.tasks import readiness
from swarmpy.state.cluster_state import ClusterState

NETWORK_NAMES = ("blue", "green", "red")
"""Few names, so that they are soon reused for new networks."""
SMALL_SUBNETS = ("10.90.0.0/29", "10.90.0.8/29")
"""Subnets with five usable addresses."""
PUBLISHED_PORTS = (8080, 8081)


def network_spec(name: str, rng: random.Random) -> str:
    """Return a random overlay network spec."""
    spec: dict[str, Any] = {"Name": name, "Driver": "overlay", "Scope": "swarm"}
    if rng.random() < 0.2:
        spec["Internal"] = True
    if rng.random() < 0.3:
        spec["IPAM"] = {"Config": [{"Subnet": rng.choice(SMALL_SUBNETS)}]}
    if rng.random() < 0.15:
        spec["EnableIPv6"] = True
    return json.dumps(spec)


def change_networks(state: ClusterState, mark: str, rng: random.Random) -> AnyCommand | None:
    """Return a command that creates or removes a random network."""
    known = {network.name: network for network in state.listed(NETWORK) if not network.view.ingress}
    free = [name for name in NETWORK_NAMES if name not in known]
    used = {network.target for service in state.services for network in service.view.task_template.networks}
    idle = [known[name] for name in sorted(known) if known[name].id not in used]
    if free and (not idle or rng.random() < 0.6):
        name = rng.choice(free)
        return CreateNetwork(id=derive_id("sim network", name, mark), spec=network_spec(name, rng))
    pool = idle or [known[name] for name in sorted(known)]
    return RemoveNetwork(network=rng.choice(pool).id) if pool else None


def randomize_listen_delay(spec: dict[str, Any], rng: random.Random) -> None:
    """Randomly switch a server image to one that listens late or never.

    Pass a separate `rng` to leave other random choices unchanged.
    """
    container = spec["TaskTemplate"]["ContainerSpec"]
    name, _, tag = container["Image"].partition(":")
    if name != "web":
        return
    kind = rng.choice(("web", "web", "slow", "slow", "deaf"))
    if kind == "deaf" and ROUTES_LABEL in spec["Labels"]:  # its tasks would fail
        kind = "slow"
    container["Image"] = f"{kind}:{tag}"
    if kind == "deaf":
        spec["Labels"][readiness.LABEL] = "2s"


def randomize_target_ports(spec: dict[str, Any], rng: random.Random) -> None:
    """Randomize target ports so that they can differ between versions. Pass a separate `rng`."""
    for port in (spec.get("EndpointSpec") or {}).get("Ports") or ():
        port["TargetPort"] = rng.choice((80, 80, 8080))


def attach_networks(spec: dict[str, Any], state: ClusterState, rng: random.Random) -> None:
    """Attach the service to random networks, and sometimes publish a port on the routing mesh."""
    known = sorted(
        (network.name, network.id) for network in state.listed(NETWORK) if not network.view.ingress
    )
    chosen = rng.sample(known, min(len(known), rng.choice((0, 1, 1, 2, 3))))
    spec["TaskTemplate"]["Networks"] = [
        {"Target": key, "Aliases": [f"{spec['Name']}-{name}"]} for name, key in chosen
    ]
    if chosen and rng.random() < 0.2:
        spec["EndpointSpec"] = {"Mode": "dnsrr"}
        return
    ports = (
        [
            {
                "Protocol": "tcp",
                "TargetPort": 80,
                "PublishedPort": rng.choice((0, *PUBLISHED_PORTS)),
                "PublishMode": "ingress",
            }
        ]
        if rng.random() < 0.4
        else []
    )
    spec["EndpointSpec"] = {"Mode": "vip", "Ports": ports}
