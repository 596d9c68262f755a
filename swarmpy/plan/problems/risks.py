"""Risks: what works now but may not last. They are derived only on request, so they may be costly."""

from collections import Counter
from collections.abc import Iterator

from swarmpy.model.lifecycle import TaskState
from swarmpy.model.objects import Network, Service
from swarmpy.model.versions import version_key
from swarmpy.plan.allocator import addresses, pools
from swarmpy.plan.network.isolation import is_ingress_isolated
from swarmpy.plan.network.tables import cluster_wide_networks
from swarmpy.plan.orchestrator import image_checks
from swarmpy.plan.orchestrator.slots import new_task
from swarmpy.plan.problem_types import Facts, Problem, Severity, Source
from swarmpy.plan.problems.nodes import managers_of
from swarmpy.plan.releases.history import stack_of
from swarmpy.plan.volume_lifecycle.divergence import Divergence, divergences
from swarmpy.plan.volume_lifecycle.inference import common_volumes
from swarmpy.plan.volumes import data
from swarmpy.plan.volumes.affinity import affinity_of, protects_data, shared_by, stays_at_one
from swarmpy.plan.volumes.mounts import node_name
from swarmpy.plan.volumes.shared import followed_volumes
from swarmpy.plan.volumes.waits import listed
from swarmpy.state.cluster_state import ClusterState


def of_cluster(kind: str, severity: Severity, label: str, detail: str, fix: str) -> Problem:
    """Return a risk to the whole cluster."""
    return Problem(
        kind=kind,
        subject="cluster",
        name="Cluster",
        severity=severity,
        label=label,
        detail=detail,
        fix=fix,
        link="nodes",
    )


def of_service(kind: str, service: Service, label: str, detail: str, fix: str) -> Problem:
    """Return a warning about one service."""
    return Problem(
        kind=kind,
        subject=service.id,
        name=service.name,
        severity="warning",
        label=label,
        detail=detail,
        fix=fix,
        link=f"services/{service.id}",
        stack=stack_of(service),
    )


def even_managers(facts: Facts) -> Iterator[Problem]:
    """Yield a risk if one manager fewer would tolerate as many failures."""
    if (count := len(managers_of(facts.state))) and count % 2 == 0:
        detail = f"{count} managers tolerate no more failures than {count - 1}"
        fix = "run 'swarmpy node promote NODE' or 'swarmpy node demote NODE'"
        yield of_cluster("managers", "warning", "Even number of managers", detail, fix)


def mixed_versions(facts: Facts) -> Iterator[Problem]:
    """Yield a risk if the nodes run several versions of swarmpy."""
    names: dict[str, list[str]] = {}
    for node in facts.state.nodes:
        if version := node.description.swarmpy_version:
            names.setdefault(version, []).append(node.hostname)
    if len(names) > 1:
        versions = sorted(names, key=version_key)
        detail = "; ".join(f"{version} on {listed(names[version])}" for version in versions)
        fix = "run 'swarmpy node upgrade --all' with the newest version"
        yield of_cluster("versions", "warning", "Mixed versions", detail, fix)


def replicas_on_one_node(facts: Facts) -> Iterator[Problem]:
    """Yield the services whose replicas would all fail together, unless a shared volume requires that."""
    if len(facts.state.nodes) <= 1:
        return
    for service in facts.state.services:
        tasks = (facts.state.task_map_of(service.id) or {}).values()
        running = [task for task in tasks if task.desired == task.status.state == TaskState.RUNNING]
        if service.view.is_job or len({task.node_id for task in running}) != 1:
            continue
        if followed_volumes(facts.state, service, running[0]):
            continue
        if (count := len({task.slot_key for task in running if not task.is_canary})) > 1:
            detail = f"its {count} running replicas are on {node_name(facts.state, running[0].node_id)}"
            fix = f"run 'swarmpy service rebalance {service.name}', which says what keeps them there"
            yield of_service("placement", service, "All replicas on one node", detail, fix)


def unsafe_affinity(facts: Facts) -> Iterator[Problem]:
    """Yield the services with a replica that has a local volume to itself, and may start without it."""
    for service in facts.state.services:
        if protects_data(facts.state, service) or service.view.mode.api_name.startswith("global"):
            continue
        task = new_task(facts.state.at, facts.state, service, 1, origin="volume")
        own = (one for one in data.classify(facts.state, task) if one.is_local_volume and one.is_only_writer)
        if names := [one.source for one in own if one.holds_data]:
            affinity = affinity_of(facts.state, service)
            detail = f"with the affinity {affinity}, it can start on an empty or old copy of {listed(names)}"
            fix = f"run 'swarmpy service update --volume-affinity auto {service.name}'"
            yield of_service("volume-affinity", service, "Unsafe volume affinity", detail, fix)


def diverged_volumes(facts: Facts) -> Iterator[Problem]:
    """Yield the volumes whose copies on several nodes have different data."""
    for item in divergences(facts.state):
        nodes = listed(node_name(facts.state, node_id) for node_id in item.node_ids)
        services = listed(service.name for service in item.services)
        stacks = {stack_of(service) for service in item.services}
        yield Problem(
            kind="volume-diverged",
            subject=item.name,
            name=item.name,
            severity="warning",
            label="Diverged copies",
            detail=f"nodes {nodes} each have files of service {services} that the others may lack",
            fix=_ways_to_choose(facts.state, item),
            link="volumes",
            stack=stacks.pop() if len(stacks) == 1 else "",
        )


def _ways_to_choose(state: ClusterState, item: Divergence) -> str:
    choose = f"keep one copy with 'swarmpy volume use --node NODE {item.name}', which merges nothing"
    replicated = [
        service.name
        for service in item.services
        if not stays_at_one(service) and item.name in common_volumes(state, service)
    ]
    if not replicated or item.name in shared_by(state.services):
        return choose
    update = "swarmpy service update --volume-affinity"
    return (
        f"if the replicas can use one directory, run '{update} shared {replicated[0]}' and {choose}; if each "
        f"needs its own, run '{update} required {replicated[0]}'"
    )


def ignored_checks(facts: Facts) -> Iterator[Problem]:
    """Yield the services whose tasks run although they fail the health check of their image."""
    for service in facts.state.services:
        if image_checks.has_ignored_failure(facts.state, service):
            label = "Image's health check is ignored"
            yield of_service("health-check", service, label, image_checks.IGNORED, image_checks.CURE)


def open_ingress(facts: Facts) -> Iterator[Problem]:
    """Yield a risk if the ingress network is in use and not isolated."""
    if cluster_wide_networks(facts.state) and not is_ingress_isolated(facts.state):
        detail = "tasks with a published port or a route can reach each other's unpublished ports"
        fix = "run 'swarmpy swarm update --ingress-isolation on'; services that do so need an overlay network"
        yield of_cluster("ingress", "warning", "Ingress network not isolated", detail, fix)


def scarce_addresses(facts: Facts) -> Iterator[Problem]:
    """Yield the networks that lack the free addresses for a release or for the loss of a node."""
    for network in facts.state.networks:
        size = sum(pools.capacity(one) for one in network.subnets if pools.ip_version(one.subnet) == 4)
        used = sum(pools.ip_version(one) == 4 for one in addresses.used_addresses(facts.state, network))
        free = max(0, size - used)
        needed, event = max(_address_needs(facts.state, network), default=(0, ""))
        if network.view.node_local or needed <= free:
            continue
        larger = "add its services to a network with a larger --subnet, and then take them off this one"
        if network.view.ingress:
            larger = (
                "plan an outage of all routes and published ports: take them off their services, recreate "
                "the network with 'swarmpy network rm' and 'swarmpy network create -d overlay --ingress "
                "--ipv6', and add them again"
            )
        yield Problem(
            kind="network-addresses",
            subject=network.id,
            name=network.name,
            severity="warning",
            label="Few free addresses",
            detail=f"{free} of the network's {size} addresses are free, and {event} needs {needed}",
            fix=f"run fewer tasks on it, until a release fits. For more room, then {larger}",
            link="nodes",
        )


def _address_needs(state: ClusterState, network: Network) -> Iterator[tuple[int, str]]:
    """Yield how many more addresses each release, and the loss of each node, would need.

    A lost task keeps its address for a day.
    """
    tasks = [
        one for one in (state.task_map_in(network.id) or {}).values() if one.desired == TaskState.RUNNING
    ]
    releases: Counter[str] = Counter()
    for key, count in Counter(task.service_id for task in tasks if not task.one_off).items():
        if service := state.services.get(key):
            what = f"stack {stack_of(service)}" if stack_of(service) else f"service {service.name}"
            releases[what] += min(count, service.view.update.parallelism or count)
    yield from ((count, f"a release of {what}") for what, count in releases.items())
    if len(state.nodes) > 1:
        hosts = Counter(task.node_id for task in tasks if task.slot and task.node_id)
        yield from ((count, f"the loss of node {node_name(state, key)}") for key, count in hosts.items())


def no_receiver(facts: Facts) -> Iterator[Problem]:
    """Yield a note if nobody is notified."""
    if not len(facts.state.receivers):
        detail = "problems are not sent to anybody"
        yield of_cluster("notifications", "note", "No notifications", detail, "run 'swarmpy notify add URL'")


RISKS: tuple[Source, ...] = (
    even_managers,
    mixed_versions,
    replicas_on_one_node,
    unsafe_affinity,
    diverged_volumes,
    ignored_checks,
    open_ingress,
    scarce_addresses,
    no_receiver,
)
