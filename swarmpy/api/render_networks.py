"""Rendering of networks, attachments and network diagnostics as API JSON."""

import json
from collections.abc import Mapping
from functools import lru_cache
from typing import Any

from msgspec import structs

from swarmpy.api.render import Json, timestamp
from swarmpy.model.network import addressing
from swarmpy.model.network.diagnostics import NetworkSyncStatus
from swarmpy.model.network.tables import digest
from swarmpy.model.objects import Attachment, Network, Subnet
from swarmpy.model.specs import VNI_OPTION, IPAMConfig
from swarmpy.plan.allocator import addresses, pools
from swarmpy.plan.network import tables
from swarmpy.ports import Diagnosis
from swarmpy.state.cluster_state import ClusterState


def network(item: Network, containers: Mapping[str, Any], *, with_containers: bool = True) -> Json:
    """Render a network. `containers` are this node's, as reported by the Engine."""
    spec = item.view
    result: Json = {
        "Name": item.name,
        "Id": item.id,
        "Created": timestamp(item.created_at),
        "Scope": "swarm",
        "Driver": spec.driver or "overlay",
        "EnableIPv4": True,
        "EnableIPv6": spec.enable_ipv6,
        "IPAM": {
            "Driver": spec.ipam.driver or "default",
            "Options": spec.ipam.options or None,
            "Config": [_subnet(subnet, _ipam_config(item, subnet)) for subnet in item.subnets]
            or [{"Subnet": entry.subnet, "Gateway": entry.gateway} for entry in spec.ipam.config],
        },
        "Internal": spec.internal,
        "Attachable": spec.attachable,
        "Ingress": spec.ingress,
        "ConfigFrom": {"Network": spec.config_from.network if spec.config_from else ""},
        "ConfigOnly": False,
        "Containers": dict(containers) if with_containers else None,
        "Options": {**_vni(item), **spec.options},
        "Labels": spec.labels or None,
    }
    return result


def _vni(item: Network) -> dict[str, str]:
    return {VNI_OPTION: str(item.vni)} if item.vni else {}


def _ipam_config(item: Network, subnet: Subnet) -> IPAMConfig:
    return next((entry for entry in item.view.ipam.config if entry.subnet == subnet.subnet), IPAMConfig())


def _subnet(subnet: Subnet, ipam_config: IPAMConfig) -> Json:
    result: Json = {"Subnet": subnet.subnet, "Gateway": subnet.gateway}
    if subnet.ip_range:
        result["IPRange"] = subnet.ip_range
    if ipam_config.auxiliary_addresses:
        result["AuxiliaryAddresses"] = dict(ipam_config.auxiliary_addresses)
    return result


def status(state: ClusterState, item: Network) -> Json:
    """Render address counts by subnet. As in Docker, reserved addresses count as used and the cap is
    2**64-1.
    """
    allocated = addresses.used_addresses(state, item)
    counts: Json = {}
    for subnet in item.subnets:
        used = [entry for entry in allocated if addressing.in_subnet(entry, subnet.subnet)]
        full_subnet = structs.replace(subnet, ip_range="")
        reserved = addressing.parse(subnet.subnet).num_addresses - pools.capacity(full_subnet)
        dynamic = sum(addressing.in_subnet(entry, subnet.ip_range or subnet.subnet) for entry in used)
        counts[subnet.subnet] = {
            "IPsInUse": len(used) + reserved,
            "DynamicIPsAvailable": min(pools.capacity(subnet) - dynamic, 2**64 - 1),
        }
    return {"IPAM": {"Subnets": counts}}


def peers(state: ClusterState, item: Network) -> list[Json]:
    """Render the nodes that participate in the network."""
    present = [
        task for _, task in sorted((state.task_map_in(item.id) or {}).items()) if tables.has_container(task)
    ]
    return [
        {"Name": node.id, "IP": node.vtep} for node in tables.member_nodes(state, item, present) if node.vtep
    ]


def services(state: ClusterState, item: Network) -> Json:
    """Render services and their tasks by name, for `network inspect -v`."""
    table = tables.build_table(state, item)
    result: Json = {}
    for number, entry in enumerate(table.services, 256):
        service = state.services[entry.id]
        ports = [
            f"Target: {port.target_port}, Publish: {port.published_port}"
            for port in service.ports
            if port.publish_mode != "host"
        ]
        result[entry.name] = {
            "VIP": entry.vips[0] if entry.vips else "",
            "Ports": ports if table.ingress else [],
            "LocalLBIndex": number,
            "Tasks": [
                {
                    "Name": endpoint.name,
                    "EndpointID": endpoint.id,
                    "EndpointIP": next(iter(endpoint.addresses), ""),
                    "Info": {"Host IP": endpoint.vtep},
                }
                for endpoint in table.endpoints
                if endpoint.service_id == entry.id and endpoint.serving
            ],
        }
    return result


def sync_status(state: ClusterState, item: Network, statuses: Mapping[str, NetworkSyncStatus]) -> list[Json]:
    """Render each node's sync status for the network, a swarmpy extension that Docker's client ignores.

    An entry has the digest of the table sent to the node, whether that table is current, and the cluster
    state version that the node has applied. A node without a session has no digest.
    """
    current_digest = digest(tables.build_table(state, item))
    result: list[Json] = []
    for node in state.nodes:
        sync = statuses.get(node.id)
        if sync is not None or item.id in tables.node_networks(state, node.id):
            result.append(
                {
                    "ID": node.id,
                    "Name": node.description.hostname,
                    "Digest": sync.digest if sync is not None else "",
                    "Current": sync is not None and sync.digest == current_digest,
                    "Version": sync.version if sync is not None else 0,
                }
            )
    return result


def diagnosis(state: ClusterState, report: Diagnosis) -> Json:
    """Render the result of `net doctor`."""

    def nodes(ids: tuple[str, ...]) -> list[Json]:
        known = [(item, state.nodes.get(item)) for item in ids]
        return [{"id": one, "name": node.description.hostname if node else ""} for one, node in known]

    def network(network_id: str) -> Json:
        known = state.networks.get(network_id)
        return {"id": network_id, "name": known.name if known else ""}

    return {
        "healthy": report.healthy,
        "networks": [network(item) for item in report.networks],
        "reported": nodes(report.reported),
        "silent": nodes(report.unresponsive),
        "tried": report.paths_probed,
        "findings": [
            {
                "kind": finding.kind,
                "node": finding.node,
                "network": finding.network,
                "what": finding.what,
                "help": finding.help,
            }
            for finding in report.findings
        ],
    }


def attachments(state: ClusterState, items: tuple[Attachment, ...]) -> list[Json]:
    """Render a task's NetworksAttachments, omitting deleted networks.

    As in Swarm, the ingress network comes first and has only its IPv4 address, because Prometheus creates a
    target for each address.
    """
    result: list[Json] = []
    for attachment in items:
        item = state.networks.get(attachment.network_id)
        if item is not None and item.view.ingress:
            ipv4 = [address for address in attachment.addresses if ":" not in address]
            result.insert(0, {"Network": _network_summary(item), "Addresses": ipv4})
        elif item is not None:
            result.append({"Network": _network_summary(item), "Addresses": list(attachment.addresses)})
    return result


@lru_cache(maxsize=256)  # a list of tasks repeats a few networks many times
def _network_summary(item: Network) -> Json:
    spec = item.view
    labels = {key: value for key, value in json.loads(item.spec).items() if key == "Labels"}
    ipam = {
        "Driver": {"Name": spec.ipam.driver or "default"},
        "Configs": [_subnet(subnet, _ipam_config(item, subnet)) for subnet in item.subnets],
    }
    options: Json = {"IPv6Enabled": True} if spec.enable_ipv6 else {}
    return {
        "ID": item.id,
        "Version": {"Index": item.version},
        "CreatedAt": timestamp(item.created_at),
        "UpdatedAt": timestamp(item.updated_at),
        "Spec": {
            "Name": item.name,
            **labels,
            **options,
            "DriverConfiguration": {"Name": spec.driver or "overlay", "Options": dict(spec.options)},
            **({"Internal": True} if spec.internal else {}),
            **({"Attachable": True} if spec.attachable else {}),
            **({"Ingress": True} if spec.ingress else {}),
            "IPAMOptions": {"Driver": {"Name": spec.ipam.driver or "default"}},
            "Scope": "swarm",
        },
        "DriverState": {"Name": spec.driver or "overlay", "Options": _vni(item)},
        "IPAMOptions": ipam,
    }
