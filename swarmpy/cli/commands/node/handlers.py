"""Handlers for `swarmpy node`."""

from collections.abc import Callable
from functools import partial
from typing import Any

from swarmpy.cli.commands.node.log_loss import warn_of_log_loss
from swarmpy.cli.commands.node.usage import USAGE_HEADERS, usage_columns
from swarmpy.cli.format.human import capitalize, escape_control, natural_sort_key
from swarmpy.cli.format.output import echo, print_inspect, print_list, print_warnings, remove_each, warn
from swarmpy.cli.parser.definitions import CommandError, ParsedArgs
from swarmpy.cli.parser.values import parse_key_values
from swarmpy.client.api import Client, filter_query, path_segment
from swarmpy.client.conflicts import retry_conflicts
from swarmpy.model import status_text
lazy from swarmpy.cli.commands.node.held_requests import HeldRequests
lazy from swarmpy.cli.commands.node.progress import wait_for_node
lazy from swarmpy.cli.commands.task_table import print_tasks
lazy from swarmpy.cli.commands.volumes.transfer import move_all
lazy from swarmpy.cli.format.pretty import format_node

REMOVE_TIMEOUT = 300.0
"""Seconds. A live node first hands over the snapshots that only it stores."""
_HEADERS = {
    "ID": "ID",
    "_SHOWN": "ID",
    "Self": "",
    "Hostname": "HOSTNAME",
    "Status": "STATUS",
    "Availability": "AVAILABILITY",
    "ManagerStatus": "MANAGER STATUS",
    "EngineVersion": "ENGINE VERSION",
    "TLSStatus": "TLS STATUS",
    "SwarmpyVersion": "SWARMPY VERSION",
}
_DEFAULT_COLUMNS = ("_SHOWN", "Hostname", "Status", "Availability", "ManagerStatus", "EngineVersion")
_VERSION_COLUMN = "SwarmpyVersion"
"""A swarmpy extension, omitted when no node reports it so that output against Docker Swarm matches
Docker's.
"""


def _tls_status(node: dict[str, Any], cluster: dict[str, Any]) -> str:
    node_tls = (node.get("Description") or {}).get("TLSInfo")
    cluster_tls = cluster.get("TLSInfo")
    if not node_tls or not cluster_tls:
        return "Unknown"
    return "Ready" if node_tls == cluster_tls else "Needs Rotation"


def _manager_status(manager: dict[str, Any]) -> str:
    if manager.get("Leader"):
        return "Leader"
    return "Stalled" if manager.get("Stalled") else capitalize(manager.get("Reachability", ""))


def _row(node: dict[str, Any], swarm: dict[str, Any]) -> dict[str, Any]:
    description = node.get("Description") or {}
    manager = node.get("ManagerStatus") or {}
    status = node.get("Status") or {}
    is_self = node["ID"] == swarm.get("NodeID")
    return {
        "ID": node["ID"],
        "_SHOWN": f"{node['ID']} {'*' if is_self else ' '}",
        "Self": is_self,
        "Hostname": description.get("Hostname", ""),
        "Status": "Too old" if status.get("TooOld") else capitalize(status.get("State", "")),
        "Availability": capitalize((node.get("Spec") or {}).get("Availability", "")),
        "ManagerStatus": _manager_status(manager),
        "EngineVersion": (description.get("Engine") or {}).get("EngineVersion", ""),
        "TLSStatus": _tls_status(node, swarm.get("Cluster") or {}),
        _VERSION_COLUMN: description.get(_VERSION_COLUMN, ""),
    }


def _shows_usage(format_: str, *, quiet: bool) -> bool:
    """Return whether the output includes resource usage.

    The figures take a request to each node, so they are fetched only if they are printed.
    """
    if format_ in ("", "table"):
        return not quiet
    return any(word in format_ for word in ("json", *USAGE_HEADERS))


def ls(parsed: ParsedArgs) -> int:
    """List nodes, sorted by hostname."""
    client = Client(parsed.host)
    nodes = client.get("/nodes", **filter_query(parsed.get_list("filter")))
    quiet = parsed.get_bool("quiet")
    swarm = {} if quiet or not nodes else client.get("/info")["Swarm"]
    rows = [_row(node, swarm) for node in nodes]
    rows.sort(key=lambda row: natural_sort_key(row["Hostname"]))
    columns: tuple[str, ...] = _DEFAULT_COLUMNS
    if any(row[_VERSION_COLUMN] for row in rows):
        columns = (*_DEFAULT_COLUMNS, _VERSION_COLUMN)
    else:
        rows = [{name: value for name, value in row.items() if name != _VERSION_COLUMN} for row in rows]
    format_ = parsed.get_str("format")
    if _VERSION_COLUMN in columns and _shows_usage(format_, quiet=quiet) and (usage := usage_columns(client)):
        rows = [row | dict.fromkeys(USAGE_HEADERS, "-") | usage.get(row["ID"], {}) for row in rows]
        columns += tuple(USAGE_HEADERS)
    print_list(rows, _HEADERS | USAGE_HEADERS, columns, format_=format_, quiet=quiet)
    if quiet:
        return 0
    for node in nodes:
        if reason := (node.get("ManagerStatus") or {}).get("Stalled"):
            warn(escape_control(f"Warning: manager {node['Description']['Hostname']} is stalled: {reason}"))
        status = node.get("Status") or {}
        message = status.get("Message", "")
        if status.get("TooOld") or status_text.duplicate_address(message) is not None:
            warn(escape_control(f"Warning: node {node['Description']['Hostname']}: {message}"))
    return 0


def local_node_id(client: Client) -> str:
    """Return the ID of the daemon's node. Raises CommandError if it is not in a cluster."""
    node = client.get("/info").get("Swarm", {}).get("NodeID", "")
    if not node:
        # GET /swarm fails with the daemon's own, more specific error.
        client.get("/swarm")
        raise CommandError("node ID not found in /info")
    return str(node)


def fetch_node(client: Client, reference: str) -> Any:
    """Fetch a node by reference; `self` means the local node."""
    return client.get(f"/nodes/{path_segment(local_node_id(client) if reference == 'self' else reference)}")


def inspect(parsed: ParsedArgs) -> int:
    """Inspect nodes."""
    if parsed.get_bool("pretty") and parsed.get_str("format"):
        raise CommandError("--format is incompatible with human friendly format")
    client = Client(parsed.host)
    pretty = None
    if parsed.get_bool("pretty"):
        pretty = format_node
    return print_inspect(
        parsed.args, lambda reference: fetch_node(client, reference), parsed.get_str("format"), pretty
    )


def ps(parsed: ParsedArgs) -> int:
    """List the tasks of the given nodes, or of the local node by default."""
    client = Client(parsed.host)
    failures: list[str] = []
    tasks: list[dict[str, Any]] = []
    for reference in parsed.args or ["self"]:
        try:
            node = fetch_node(client, reference)
            task_filters = [*parsed.get_list("filter"), ("node", node["ID"])]
            tasks += client.get("/tasks", **filter_query(task_filters))
        except CommandError as error:
            failures.append(error.message)
    if tasks or not failures:
        print_tasks(client, tasks, parsed)
    for failure in failures:
        warn(failure)
    return 1 if failures else 0


def _update_node(client: Client, edit: Callable[[], Any]) -> Any:
    """Write the node that `edit` reads and changes, and return it. Warnings go to stderr.

    The write is conditional on the version that was read. A conflict is retried with a fresh read.
    """

    def read_and_write() -> Any:
        node = edit()
        query = {"version": str(node["Version"]["Index"]), "warnings": "true"}
        print_warnings(client.call("POST", f"/nodes/{node['ID']}/update", node["Spec"], query=query))
        return node

    return retry_conflicts(read_and_write)


def _updated_node(client: Client, parsed: ParsedArgs) -> Any:
    """Fetch the node and apply the flags to its spec."""
    node = client.get(f"/nodes/{path_segment(parsed.args[0])}")
    spec = node["Spec"]
    for flag, field, choices in (
        ("role", "Role", ("worker", "manager")),
        ("availability", "Availability", ("active", "pause", "drain")),
    ):
        if parsed.has(flag):
            value = parsed.get_str(flag).lower()
            if value not in choices:
                raise CommandError(
                    f'invalid {flag} "{parsed.get_str(flag)}", only {", ".join(choices[:-1])} '
                    f"and {choices[-1]} are supported"
                )
            spec[field] = value
    labels = spec.get("Labels") or {}
    labels.update(parse_key_values(parsed.get_list("label-add")))
    for key in parsed.get_list("label-rm"):
        if key not in labels:
            raise CommandError(f"key {key} doesn't exist in node's labels")
        del labels[key]
    spec["Labels"] = labels
    return node


def update(parsed: ParsedArgs) -> int:
    """Change a node's availability, role or labels."""
    client = Client(parsed.host)
    requests = None
    if parsed.get_bool("move-volumes"):
        node = _updated_node(client, parsed)
        if node["Spec"].get("Availability") != "drain":
            raise CommandError("--move-volumes applies only to a drain: add --availability drain")
        # Drain afterwards: a drain would start the tasks elsewhere before their data is there.
        requests = HeldRequests(client)
        with requests.watching(node["ID"]):
            move_all(parsed.host, node["ID"])
    is_demotion = parsed.get_str("role").lower() == "worker"
    if is_demotion:  # beforehand, because this may be the manager that answers
        warn_of_log_loss(parsed.host, parsed.args[0])
    node = _update_node(client, partial(_updated_node, client, parsed))
    echo(parsed.args[0])
    if parsed.get_str("availability").lower() == "drain" and not is_demotion:
        warn_of_log_loss(parsed.host, node["ID"], is_drain=True)
    if parsed.get_bool("wait"):
        wait_for_node(client, node["ID"], node["Spec"]["Availability"], requests=requests)
    elif requests and (failures := requests.failures()):
        raise CommandError(escape_control("; ".join(failures)))
    return 0


def add_labels(client: Client, node_id: str, labels: dict[str, str], *, activate: bool = False) -> None:
    """Add or replace labels of a node, and with `activate` make it active in the same update."""

    def labelled() -> Any:
        node = client.get(f"/nodes/{path_segment(node_id)}")
        node["Spec"]["Labels"] = (node["Spec"].get("Labels") or {}) | labels
        if activate:
            node["Spec"]["Availability"] = "active"
        return node

    _update_node(client, labelled)


def _with_role(client: Client, node_id: str, role: str) -> Any:
    node = client.get(f"/nodes/{node_id}")
    node["Spec"]["Role"] = role
    return node


def _set_role(parsed: ParsedArgs, role: str, success_message: str) -> int:
    client = Client(parsed.host)
    for reference in parsed.args:
        node = client.get(f"/nodes/{path_segment(reference)}")
        if node["Spec"].get("Role") == role:
            echo(f"Node {node['ID']} is already a {role}.")
            continue
        if role == "worker":
            warn_of_log_loss(parsed.host, node["ID"])
        _update_node(client, partial(_with_role, client, node["ID"], role))
        echo(success_message.format(reference))
    return 0


def promote(parsed: ParsedArgs) -> int:
    """Promote nodes to manager, stopping at the first failure."""
    return _set_role(parsed, "manager", "Node {} promoted to a manager in the swarm.")


def demote(parsed: ParsedArgs) -> int:
    """Demote nodes to worker, stopping at the first failure."""
    return _set_role(parsed, "worker", "Manager {} demoted in the swarm.")


def remove(parsed: ParsedArgs) -> int:
    """Remove nodes, continuing after failures."""
    client = Client(parsed.host, timeout=REMOVE_TIMEOUT)
    force = parsed.get_bool("force")
    query = {"force": "1"} if force else None

    def remove_one(reference: str) -> None:
        path = f"/nodes/{path_segment(reference)}"
        warn_of_log_loss(parsed.host, reference, is_final=force, is_unforced=not force)
        print_warnings(client.call("DELETE", path, query=query))

    return remove_each(parsed.args, remove_one)
