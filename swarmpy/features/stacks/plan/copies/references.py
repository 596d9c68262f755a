"""Points the hosts and service names in a spec at a copy of its stack, which is a preview or a clone."""

import re
from collections.abc import Collection, Iterable, Mapping
from typing import Any

from swarmpy.model.labels import dependencies
from swarmpy.model.labels.routes import Route
from swarmpy.model.network import fixed
from swarmpy.plan.access.fields import PROXY_LABELS
from swarmpy.plan.access.ownership import known_stacks
from swarmpy.state.cluster_state import ClusterState

Json = dict[str, Any]


def is_taken(state: ClusterState, stack: str) -> bool:
    """Return whether a new stack with this name would adopt anything that exists."""
    prefix = f"{stack}_"
    holders = (*state.volumes, *state.services, *state.networks, *state.secrets, *state.configs)
    return (
        stack in state.follows
        or any(other.lower().startswith(prefix.lower()) for other in known_stacks(state))
        or any(item.name.startswith(prefix) for item in holders)
    )


def replace_in(text: str, hosts: Mapping[str, str]) -> str:
    """Replace each of the hosts where it is a whole name. Mail addresses and file paths stay as they are."""

    def replacement(match: re.Match[str]) -> str:
        host = match["host"].lower()
        if "." not in host or host not in hosts:
            return match[0]
        return (match["url"] or "") + hosts[host]

    return re.sub(r"(?:(?P<url>//(?:[^\s/@,]*@)?)|(?<![\w.@/-]))(?P<host>[\w.-]+)", replacement, text)


def replace_hosts(container: Json, hosts: Mapping[str, str]) -> None:
    """Put the copy's hosts into a container's environment, command and health check.

    The copy's pages must call the copy's API, and its server must accept the copy's Host header.
    """
    lists = [container.get(key) or [] for key in ("Env", "Command", "Args")]
    lists.append((container.get("Healthcheck") or {}).get("Test") or [])
    for texts in lists:
        texts[:] = [replace_in(text, hosts) for text in texts]


def original_name(original: str, copy: str, spec: Json) -> str:
    """Return the name that a service of the stack `copy` has in the stack `original`."""
    return f"{original}{spec['Name'].removeprefix(copy)}"


def take_original_name(original: str, copy: str, spec: Json) -> None:
    """Add the service's original full name, such as shop_db, as an alias on the copy's own networks."""
    name = original_name(original, copy, spec)
    for network in spec["TaskTemplate"].get("Networks", ()):
        aliases = network.get("Aliases") or []
        if network.get("Target", "").startswith(f"{copy}_") and name not in aliases:
            network["Aliases"] = [*aliases, name]


def await_own_services(labels: dict[str, str], names: Mapping[str, str]) -> None:
    """Rename a service's dependencies. The keys of `names` are in lower case."""
    for key in labels.keys() & {dependencies.LABEL, dependencies.ORDER_LABEL, dependencies.OPTIONAL_LABEL}:
        entries = (entry.strip().partition(":") for entry in labels[key].split(","))
        labels[key] = ",".join(names.get(name.lower(), name) + colon + rest for name, colon, rest in entries)


def ask_own_service(route: Route, names: Mapping[str, str], hosts: Mapping[str, str]) -> Route:
    """Point a route's `forward-auth` at the copy's service and hosts.

    The keys of `names` are in lower case.
    """
    if (auth := route.forward_auth) is None:
        return route
    service = names.get(auth.service, auth.service).lower()
    return route._replace(forward_auth=auth._replace(service=service, target=replace_in(auth.target, hosts)))


def is_for_proxy(label: str) -> bool:
    """Return whether the label is for another proxy, such as Traefik.

    On a copy, such a label would make that proxy send it the original's requests.
    """
    return label.lower().startswith(PROXY_LABELS)


def without_proxy_labels(labels: Mapping[str, str]) -> dict[str, str]:
    """Return the labels for which `is_for_proxy` does not hold."""
    return {key: value for key, value in labels.items() if not is_for_proxy(key)}


def drop_subnets(network: Json) -> None:
    """Remove a network's subnets, so that the copy gets its own.

    The original uses those that the file names.
    """
    network.pop("IPAM", None)
    (network.get("Labels") or {}).pop(fixed.RESERVED_LABEL, None)


def fixed_addresses(specs: Iterable[Json]) -> set[str]:
    """Return the fixed addresses of the services."""
    attachments = (one for spec in specs for one in spec.get("TaskTemplate", {}).get("Networks") or ())
    return {address for one in attachments for address in fixed.addresses(one.get("DriverOpts") or {})}


def drop_addresses(spec: Json, addresses: Collection[str], noun: str) -> list[str]:
    """Remove the stack's fixed `addresses` from a spec's networks and DNS servers. Return a note on each."""
    own = [address for one in spec["TaskTemplate"].get("Networks") or () for address in fixed.remove(one)]
    notes = [f"a {noun} has its own subnets: service {spec['Name']} does not answer at {one}" for one in own]
    dns = spec["TaskTemplate"]["ContainerSpec"].get("DNSConfig") or {}
    for server in [one for one in dns.get("Nameservers") or () if fixed.parse(one) in addresses]:
        dns["Nameservers"].remove(server)
        notes.append(f"a {noun} has no DNS server at {server}: service {spec['Name']} does without it")
    return notes


def close(spec: Json, noun: str) -> list[str]:
    """Remove a spec's ports and its labels for other proxies, and return a note on each."""
    notes = []
    if (spec.get("EndpointSpec") or {}).pop("Ports", None):
        notes.append(f"a {noun} publishes no ports: those of service {spec['Name']} are left out")
    holders = (spec, spec["TaskTemplate"]["ContainerSpec"])
    labelled = [one for one in holders if any(map(is_for_proxy, one.get("Labels", {})))]
    for one in labelled:
        one["Labels"] = without_proxy_labels(one["Labels"])
    if labelled:
        notes.append(
            f"a {noun} has no labels for other proxies: those of service {spec['Name']} are left out"
        )
    return notes
