"""The process that calls Route 53. It reads one request as JSON, and writes one reply."""

import json
import sys
from ipaddress import ip_address
from typing import Any

import botocore.session
from botocore.config import Config

from swarmpy.features.addresses.port.dns import AliasError, ConflictError, DnsError

_TYPES = ("A", "AAAA")


def _client(options: dict[str, str]) -> Any:
    """Without keys, botocore finds credentials as it does for DNS-01, such as those of an instance role."""
    session = botocore.session.get_session()
    return session.create_client(
        "route53",
        region_name=session.get_config_variable("region") or "us-east-1",  # that of the global endpoint
        aws_access_key_id=options.get("auth_access_key") or options.get("auth_username"),
        aws_secret_access_key=options.get("auth_access_secret") or options.get("auth_token"),
        config=Config(connect_timeout=5, read_timeout=10, retries={"mode": "standard"}),
    )


def _zone_id(client: Any, zone: str, options: dict[str, str]) -> str:
    if options.get("zone_id"):
        return options["zone_id"]
    listed = client.list_hosted_zones_by_name(DNSName=zone)["HostedZones"]
    zones = [item for item in listed if item["Name"] == f"{zone}."]
    if "private_zone" in options:
        is_private = options["private_zone"].lower() in ("true", "yes")
        zones = [item for item in zones if item["Config"]["PrivateZone"] == is_private]
    if len(zones) != 1:
        raise DnsError(f"{len(zones)} hosted zones are named {zone}: set the option zone_id or private_zone")
    return str(zones[0]["Id"])


def own_sets(listed: list[Any], name: str) -> dict[str, Any]:
    """Return the name's address sets by type. A listing goes on to other names, and has `*` in octal."""
    sets = {}
    for item in listed:
        if item["Name"].replace("\\052", "*") != f"{name}.":
            continue
        if item["Type"] == "CNAME":
            raise AliasError
        if item["Type"] not in _TYPES:
            continue
        if item.keys() & {"AliasTarget", "SetIdentifier", "TrafficPolicyInstanceId"}:
            raise DnsError("the name has an alias or a routing policy: make it a simple record first")
        sets[item["Type"]] = item
    return sets


def _addresses(item: Any) -> list[str]:
    return sorted(str(ip_address(record["Value"])) for record in item.get("ResourceRecords", ()))


def _batch(name: str, current: Any, change: Any) -> list[Any]:
    """Route 53 applies a batch atomically, and refuses it unless what it deletes matches exactly."""
    if _addresses(current) != change["old"]:
        raise ConflictError
    values = [{"Value": address} for address in change["new"]]
    created = {"Name": f"{name}.", "Type": change["kind"], "TTL": change["ttl"], "ResourceRecords": values}
    if (change["new"], change["ttl"]) == (change["old"], current.get("TTL")):  # only tests the permission
        return [{"Action": "UPSERT", "ResourceRecordSet": current}]
    batch = [{"Action": "CREATE", "ResourceRecordSet": current | created}]
    if current:
        batch.insert(0, {"Action": "DELETE", "ResourceRecordSet": current})
    return batch


def serve(request: Any) -> dict[str, Any]:
    """Make the request's change. Without one, return the addresses and the TTL of each type."""
    name, change = request["name"], request["change"]
    client = _client(request["options"])
    zone_id = _zone_id(client, request["zone"], request["options"])
    reply = client.list_resource_record_sets(HostedZoneId=zone_id, StartRecordName=name)
    sets: dict[str, Any] = {kind: {} for kind in _TYPES} | own_sets(reply["ResourceRecordSets"], name)
    if change is None:
        return {kind: (_addresses(item), item.get("TTL")) for kind, item in sets.items()}
    batch = _batch(name, sets[change["kind"]], change)
    client.change_resource_record_sets(HostedZoneId=zone_id, ChangeBatch={"Changes": batch})
    return {}


def main() -> None:
    """Serve the request on standard input."""
    try:
        reply = serve(json.load(sys.stdin))
    except Exception as error:  # the parent removes the credentials from the message
        reply = {"error": str(error)}
    json.dump(reply, sys.stdout)


if __name__ == "__main__":
    main()
