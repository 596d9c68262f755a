"""The request and the report of a cluster's restore, whether from a backup file or from a snapshot."""

import shlex
from collections.abc import Iterator
from typing import Any

from swarmpy.cli.commands.swarm.handlers import listen_address, unlock_instructions
from swarmpy.cli.format.human import go_duration, time_ago
from swarmpy.cli.parser.definitions import ParsedArgs
from swarmpy.cli.upgrade_check import describe_defaults

SECOND = 1_000_000_000


def restore_query(parsed: ParsedArgs) -> dict[str, str]:
    """Return the parameters that restores from a file and from a snapshot share."""
    query = {
        "listen_addr": listen_address(parsed),
        "advertise_addr": parsed.get_str("advertise-addr"),
        "data_path_addr": parsed.get_str("data-path-addr"),
        "availability": parsed.get_str("availability").lower(),
        "dry_run": str(int(parsed.get_bool("dry-run"))),
        "force": str(int(parsed.get_bool("force"))),
    }
    if parsed.get_bool("no-notify"):
        query["no_notify"] = "1"
    if parsed.has("grace-period"):
        query["grace_period"] = str(parsed.values["grace-period"] // SECOND)
    return query


def taken(timestamp: str) -> str:
    """Format a timestamp with its age."""
    return f"{timestamp[:19]}Z ({time_ago(timestamp).lower()})"


def describe(summary: dict[str, Any], *, from_file: bool = True) -> Iterator[str]:
    """List what a cluster state holds. A file has only the names of the volumes and the pushed images."""
    yield f"Cluster:   {summary['cluster']}"
    yield f"Taken:     {taken(summary['created_at'])} by swarmpy {summary['version']}"
    kinds = ("services", "networks", "secrets", "configs", *(["volumes"] if from_file else []))
    names = {
        f"{role}s": [node["name"] for node in summary["nodes"] if node["role"] == role]
        for role in ("manager", "worker")
    }
    for kind, items in (names | {kind: summary[kind] for kind in kinds}).items():
        yield f"{kind.capitalize() + ':':11}{', '.join(items) or 'none'}"
    if receivers := summary.get("receivers"):
        yield f"Receivers: {', '.join(receivers)}"
    images = summary.get("images", [])
    for number, item in enumerate(images):
        source = "pushed" if item["pushed"] else "registry"
        yield f"{'' if number else 'Images:':11}{item['image']} ({source}; for {', '.join(item['services'])})"
    if from_file and any(item["pushed"] for item in images):
        yield ""
        yield "Pushed images are not in the backup. The manager copies each from an Engine that still has"
        yield "it. After a restore, push or deploy again those for which 'swarmpy image ls' shows no copies."
    heading = "A restore gives these settings their defaults at once, as nobody chose them."
    yield from describe_defaults(heading, summary.get("new_defaults", ()))


def next_steps(reply: dict[str, Any], *, nodes_lost: bool = False) -> Iterator[str]:
    """Report a restored cluster, and say what to do about its other nodes."""
    manager = reply["manager"]
    nodes = [node for node in reply["backup"]["nodes"] if node["id"] != manager["id"]]
    yield from ("", f"Cluster restored: current node ({manager['id']}) is now its only manager.", "")
    if unlock_key := manager.get("unlock_key"):
        yield from ("Autolock is on, with the key that the cluster had when the backup was taken.", "")
        yield from (*unlock_instructions(unlock_key).splitlines(), "")
    if manager.get("receivers_removed"):
        yield from ("The receivers were left out: this cluster sends no notifications.", "")
    yield from ("The join tokens are new: see 'swarmpy join-token worker' or 'manager'.", "")
    if users := manager.get("users_suspended"):
        yield "Users are suspended, since some may have lost their access after the backup. Remove those, and"
        yield "run 'swarmpy user rotate' for those whose token was replaced. For the others, run:"
        yield from ("", f"    swarmpy user resume {shlex.join(users)}", "")
    if addresses := manager.get("addresses_suspended"):
        yield "Addresses are suspended, since the original cluster may still use them. If it is gone, run:"
        yield from ("", f"    swarmpy address resume {shlex.join(addresses)}", "")
    if manager.get("snapshots_suspended"):
        yield "Snapshots are suspended, since the original cluster may still run. If it is gone, run:"
        yield from ("", "    swarmpy snapshot configure --resume", "")
    if nodes_lost:
        yield "Add nodes with 'swarmpy node add', or with the command from 'swarmpy join-token worker'."
        if nodes:
            yield from ("", "The old nodes are down. Remove those that are gone for good:", "")
            yield f"    swarmpy node rm {' '.join(node['id'] for node in nodes)}"
        yield from _label_steps(nodes)
        return
    if workers := [node for node in nodes if node["role"] == "worker"]:
        listed = ", ".join(f"{node['name']} at {node['address']}" for node in workers)
        yield from (f"Run this on each worker ({listed}):", "")
        yield from (f"    swarmpy node reconnect {manager['address']}", "")
        grace = go_duration(manager["grace_period"] * SECOND)
        yield from (
            f"A worker that has not reconnected in {grace} is marked down and its tasks are replaced.",
            "",
        )
    if others := [node["id"] for node in nodes if node["role"] == "manager"]:
        yield from ("The old managers are now workers, and down. Remove those that are gone for good:", "")
        yield f"    swarmpy node rm {' '.join(others)}"
    yield from _label_steps([node for node in nodes if node["role"] == "manager"])


def _label_steps(nodes: list[dict[str, Any]]) -> Iterator[str]:
    """Yield the commands that give new nodes the labels of those that they replace."""
    if labelled := [node for node in nodes if node.get("labels")]:
        yield from ("", "Then give the new nodes the old ones' labels. Change the names that differ:", "")
    for node in labelled:
        flags = (
            word
            for key, value in sorted(node["labels"].items())
            for word in ("--label-add", f"{key}={value}")
        )
        yield f"    swarmpy node update {shlex.join((*flags, node['name']))}"
