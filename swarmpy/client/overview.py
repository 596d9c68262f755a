"""The overview's verdict and counts in words, which `swarmpy status` and the dashboard share."""

from typing import Any

from swarmpy.model.text import first_few

Json = dict[str, Any]

MAX_NAMES = 3


def headline(report: Json, stack: str = "") -> str:
    """Return the verdict as a sentence."""
    if report["verdict"] == "ok":
        subject = f" with {stack}" if stack else ""
        if not report["cluster"]["admin"]:
            subject += ", as far as your role can see"
        if _is_busy(report["cluster"]):
            return f"No open problems{subject}; work is under way."
        return f"No open problems{subject}." if report["problems"] else f"All is well{subject}."
    severities = [one["severity"] for one in report["problems"] if one["category"] == "open"]
    if not severities:
        return "Cannot tell whether all is well."
    critical = severities.count("critical")
    noun = "problem" if len(severities) == 1 else "problems"
    if critical == len(severities):
        return f"{critical} critical {noun}."
    return f"{len(severities)} {noun}, {critical} critical." if critical else f"{len(severities)} {noun}."


def _is_busy(cluster: Json) -> bool:
    return (
        any(service["tone"] == "busy" for service in cluster["services"])
        or any(stack["release"] and stack["release"]["state"] == "running" for stack in cluster["stacks"])
        or any(site["certificate"]["state"] == "pending" for site in cluster["sites"])
    )


def nodes(rows: list[Json]) -> str:
    """Count the nodes that are ready, and name the others."""
    names: dict[str, list[str]] = {}
    for node in rows:
        names.setdefault("drained" if node["status"] == "drain" else node["status"], []).append(node["name"])
    ready = f"{len(names.pop('ready', []))} of {len(rows)} ready"
    return "; ".join((ready, *(f"{first_few(names[status], MAX_NAMES)} {status}" for status in names)))


def quorum(counts: Json) -> str:
    """Count the managers, and name the leader."""
    if counts["managers"] == 1 and counts["leader"]:
        return f"{counts['leader']} is the only manager"
    leader = f"{counts['leader']} leads" if counts["leader"] else "no leader"
    if not counts["managers"]:
        return leader
    reachable = f"{counts['reachable']} of {counts['managers']} managers reachable"
    return f"{reachable}, {counts['needed']} needed; {leader}"


def services(rows: list[Json]) -> str:
    """Count the services that are up, and name those that are neither healthy nor idle."""
    counts = f"{sum(one.get('up', one['tone'] == 'ok') for one in rows)} of {len(rows)} up"
    if idle := sum(one["tone"] == "idle" for one in rows):
        counts += f", {idle} idle"
    others = [f"{one['name']} {one['label'].lower()}" for one in rows if one["tone"] not in ("ok", "idle")]
    return f"{counts}; {first_few(others, MAX_NAMES)}" if others else counts


def snapshot_advice(snapshot: Json) -> str:
    """Return the advice shown with the last complete snapshot, or with the fact that there is none, or ""."""
    if not snapshot["last_complete_at"] and snapshot.get("first_is_pending"):
        return "the first is taken soon after a volume has data"
    if not snapshot["last_complete_at"]:
        return f"swarmpy snapshot {'create' if snapshot['configured'] else 'configure --help'}"
    return (
        "keep its password elsewhere: swarmpy snapshot password" if snapshot.get("password_at_risk") else ""
    )


def risks(rows: list[Json] | None) -> str:
    """Name each kind of risk once."""
    labels = dict.fromkeys(risk["label"][:1].lower() + risk["label"][1:] for risk in rows or ())
    return "; ".join(labels) or "check that it survives the loss of a node"
