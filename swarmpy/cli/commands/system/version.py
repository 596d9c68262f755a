"""`swarmpy version`: the versions of the client, the daemon, its Engine and, if they differ, the nodes."""

import platform
from collections import defaultdict
from typing import Any

from swarmpy import __version__
from swarmpy.cli.format.output import align_columns, echo_lines, echo_verbatim, warn
from swarmpy.cli.parser.definitions import CommandError, ParsedArgs
from swarmpy.client.api import ApiError, Client
from swarmpy.model.versions import version_key
lazy from swarmpy.cli.format.template import Template
lazy from swarmpy.gotemplate.values import go_json

Versions = dict[str, Any]
_TITLES = {"Version": "Version", "PythonVersion": "Python version", "APIVersion": "API version"}


def version(parsed: ParsedArgs) -> int:
    """Print all versions that can be found out. Like `docker version`, fail only without a daemon."""
    format_ = parsed.get_str("format")
    template = Template(format_) if format_ not in ("", "json") else None
    client = {"Version": __version__, "PythonVersion": platform.python_version()}
    found: Versions = {"Client": client, "Server": None, "Engine": None, "Nodes": []}
    try:
        problems = _query(Client(parsed.host), found)
        code = 0
    except CommandError as error:
        problems = [error.message]
        code = 1
    if template is not None:
        echo_verbatim(template.render(found))
    elif format_:
        echo_verbatim(go_json(found))
    else:
        echo_lines(_lines(found))
    for problem in problems:
        warn(problem)
    return code


def _query(client: Client, found: Versions) -> list[str]:
    """Fill in `found`, and return a warning for each missing part. Raises CommandError."""
    status = client.get("/swarmpy/v1/status")
    problems = []
    found["Server"] = {"Version": status["version"]}
    if status["engine"]["available"]:
        engine = client.get("/version")
        found["Engine"] = {"Version": engine.get("Version", ""), "APIVersion": engine.get("ApiVersion", "")}
    else:
        problems.append(f"Warning: the Docker Engine is not responding: {status['engine']['error']}")
    cluster = status.get("cluster") or {}
    error = cluster.get("error")
    if cluster.get("available"):
        try:
            found["Nodes"] = sorted(map(_node, client.get("/nodes")), key=lambda node: node["Hostname"])
        except ApiError as failure:
            error = failure.text
    return [*problems, f"Warning: cannot list the other nodes' versions: {error}"] if error else problems


def _node(node: dict[str, Any]) -> dict[str, str]:
    description = node.get("Description") or {}
    return {
        "ID": node["ID"],
        "Hostname": description.get("Hostname") or node["ID"],
        "Version": description.get("SwarmpyVersion") or "unknown",
        "EngineVersion": (description.get("Engine") or {}).get("EngineVersion") or "unknown",
    }


def _lines(found: Versions) -> list[str]:
    sections = {
        part: [[f" {_TITLES[key]}:", value] for key, value in (found[part] or {}).items()]
        for part in ("Client", "Server", "Engine")
    }
    sections["Cluster"] = []
    for title, key in (("swarmpy", "Version"), ("Engine", "EngineVersion")):
        hosts: dict[str, list[str]] = defaultdict(list)
        for node in found["Nodes"]:
            hosts[node[key]].append(node["Hostname"])
        if len(hosts) > 1:
            versions = sorted(hosts, key=version_key)
            sections["Cluster"] += [[f" {title} {one}:", ", ".join(hosts[one])] for one in versions]
    lines: list[str] = []
    for part, rows in sections.items():
        if rows:
            lines += ["", f"{part}:", *align_columns(rows, min_width=20, padding=2)]
    return lines[1:]
