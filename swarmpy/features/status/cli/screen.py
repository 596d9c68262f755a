"""The text of `swarmpy status`: the verdict, the cluster, its sites and its problems."""

import re
import textwrap
from collections.abc import Iterator
from datetime import datetime
from typing import Any

from swarmpy.cli.format.human import escape_control, human_duration, parse_timestamp
from swarmpy.cli.format.output import align_columns
from swarmpy.client import overview

Json = dict[str, Any]

MARGIN = 10
MAX_SITES = 10
MAX_DETAILED = 4
MAX_PROBLEMS = 8
"""These limits keep the output on one screen.

Problems after the first `MAX_DETAILED` are shown without details, and those after `MAX_PROBLEMS` are only
counted.
"""
_DETAILED = ("open", "unknown", "note")
_SPELLED_OUT = ("cleartext", "route-bypass", "database-password", "health-check", "volume-failover")
"""The risks that are spelled out, once each, because they expose traffic or data, or hide a fault."""
_ONLY_A_POINTER = re.compile(
    r"see (the causes with )?'[^']*'|run 'swarmpy doctor' on \S+|run '[^']*' to see why"
)
"""Matches a fix that only says where to look.

Such a fix is not shown, because the "Next" line says the same.
"""


def format_report(report: Json, stack: str, width: int) -> list[str]:
    """Return the lines. Prose is wrapped at `width`, but the next command stays whole, to be copied."""
    cluster = report["cluster"]
    blocks = [[overview.headline(report, stack)]]
    pauses = [one for one in report["problems"] if one["kind"] == "repair-pause"]
    problems = [one for one in report["problems"] if one not in pauses]
    if cluster:  # a pause is shown here, because a long list of problems would hide it
        facts = [*_facts(cluster), *(("Paused", f"{one['detail']}; {one['fix']}") for one in pauses)]
        blocks.append([line for title, text in facts for line in _wrap(title, text, width)])
        blocks.append(_sites(cluster, report["problems"], stack))
        blocks += (
            list(_last_return(cluster, one, width)) for one in cluster["stacks"] if one["name"] == stack
        )
    for number, problem in enumerate(problems[:MAX_PROBLEMS]):
        is_detailed = number < MAX_DETAILED and problem["category"] in _DETAILED
        blocks.append(list(_problem(problem, cluster, width, detailed=is_detailed)))
    if rest := problems[MAX_PROBLEMS:]:
        blocks.append([f"{len(rest)} more: name a stack, or list all with --format json."])
    return [line.rstrip() for block in blocks if block for line in ("", *block)][1:]


def _wrap(title: str, text: str, width: int) -> list[str]:
    return textwrap.wrap(
        escape_control(text),
        max(width, 4 * MARGIN),
        initial_indent=title.ljust(MARGIN),
        subsequent_indent=" " * MARGIN,
        break_long_words=False,
        break_on_hyphens=False,
    )


def _age(cluster: Json, time: str) -> str:
    return f"{human_duration(parse_timestamp(cluster['time']) - parse_timestamp(time)).lower()} ago"


# ---- the cluster


def _facts(cluster: Json) -> Iterator[tuple[str, str]]:
    if cluster["current"]:
        yield "Nodes", overview.nodes(cluster["nodes"])
    yield "Quorum", overview.quorum(cluster["quorum"])
    if cluster["services"]:
        yield "Services", overview.services(cluster["services"])
    if snapshot := cluster["snapshot"]:
        if snapshot["last_complete_at"]:
            age = _age(cluster, snapshot["last_complete_at"])
            yield "Snapshot", "; ".join(filter(None, (age, overview.snapshot_advice(snapshot))))
        elif cluster["current"]:
            yield "Snapshot", f"none: {overview.snapshot_advice(snapshot)}"
    if cluster["current"] and cluster["admin"]:
        yield "Risks", f"{overview.risks(cluster['risks'])}: swarmpy doctor --cluster"
        urgent = {risk["kind"]: risk for risk in cluster["risks"] or () if risk["kind"] in _SPELLED_OUT}
        for risk in urgent.values():
            yield "", f"{risk['name']}: {risk['label']}. Fix: {risk['fix']}"


# ---- sites


def _sites(cluster: Json, problems: list[Json], selected: str) -> list[str]:
    """Return a row for each route, and for each stack without one. Those with problems come first."""
    stacks = {stack["name"]: stack for stack in cluster["stacks"]}
    troubled = {problem["stack"] for problem in problems if problem["category"] == "open"}
    previews = {name for name, stack in stacks.items() if stack["preview_of"]}
    rows = [_site_row(cluster, site, stacks.get(site["stack"])) for site in cluster["sites"]]
    unrouted = stacks.keys() - {site["stack"] for site in cluster["sites"]}
    rows += [[name, "-", _release(cluster, stacks[name]), "-", "-"] for name in unrouted]
    rows.sort(key=lambda row: (row[0] not in troubled, row[0] in previews, row[1] == "-", row[0]))
    shown = rows if selected else rows[:MAX_SITES]
    lines = []
    if rows and not cluster["current"]:
        lines.append("As this manager last knew them:")
    if rows:
        header = ["STACK", "URL", "RELEASE", "CERTIFICATE", "FAILED IN 1H"]
        lines += align_columns([header, *shown], padding=2)
    if len(shown) < len(rows):
        lines.append(f"{len(rows) - len(shown)} more: name a stack, or see 'swarmpy route ls'.")
    if cluster["current"] and not stacks:
        lines.append("No stack is deployed yet. In a folder with a Compose file, run:")
        lines.append("  swarmpy stack deploy --build NAME")
    return lines


def _site_row(cluster: Json, site: Json, stack: Json | None) -> list[str]:
    url = site["url"]
    if site["maintenance"]:
        url += " (maintenance)"
    elif site["unserved"]:
        url += " (down)" if site["tasks"]["desired"] else " (stopped)"
    counts = site["last_hour"]
    return [
        site["stack"] or "-",
        url,
        _release(cluster, stack),
        _certificate(cluster, site["certificate"]),
        f"{counts['failed']:,} of {counts['requests']:,}" if counts else "unknown",
    ]


def _release(cluster: Json, stack: Json | None) -> str:
    release = stack and stack["release"]
    if not release:
        return "-"
    text = str(release["number"])
    if release["restores"]:
        text += f" (back to {release['restores']})"
    elif release["commit"]:
        text += f" ({release['commit'][:7]}{'-dirty' if release['dirty'] else ''})"
    if release["state"] == "succeeded":
        return f"{text}, {_age(cluster, release['created_at'])}"
    return f"{text} {'under way' if release['state'] == 'running' else release['state']}"


def _certificate(cluster: Json, certificate: Json) -> str:
    state: str = certificate["state"]
    if state != "valid":
        return state.replace("-", " ")
    left = parse_timestamp(certificate["not_after"]) - parse_timestamp(cluster["time"])
    days = int(left // 86400)
    return f"{days} days left" if days > 1 else f"{human_duration(left).lower()} left"


def _last_return(cluster: Json, stack: Json, width: int) -> Iterator[str]:
    def data_of(snapshot: Json) -> str:
        times = (snapshot["taken_at"], cluster["time"])
        at, now = (datetime.fromisoformat(time).astimezone() for time in times)
        return f"the data of {at:%H:%M:%S %Z}" if at.date() == now.date() else f"the data of {at:%F %H:%M %Z}"

    if last := stack.get("last_return"):
        subject = ", ".join(last["volumes"]) or stack["name"]
        yield from _wrap("Data", f"{subject} returned to {data_of(last['returned_to'])}", width)
        if last["replaced"] and last["command"]:
            yield from _wrap("", f"For {data_of(last['replaced'])}, from before that:", width)
            yield f"{'':{MARGIN}}{escape_control(last['command'])}"


# ---- problems


def _problem(problem: Json, cluster: Json | None, width: int, *, detailed: bool) -> Iterator[str]:
    title = problem["severity"] if problem["category"] == "open" else problem["category"]
    heading = "; ".join(filter(None, (f"{problem['name']}: {problem['label']}", problem["outage"])))
    if cluster and problem["occurred_at"]:
        heading += f" ({_age(cluster, problem['occurred_at'])})"
    yield from _wrap(title.upper(), heading, width)
    if detailed:
        yield from _wrap("", problem["detail"], width)
        if problem["fix"] and not _ONLY_A_POINTER.fullmatch(problem["fix"]):
            yield from _wrap("", f"Fix: {problem['fix']}", width)
    step = problem["next"]
    who = ", for an admin" if cluster and step["admin"] and not cluster["admin"] else ""
    where = f", on {step['node']}" if step["node"] else ""
    yield f"{'':{MARGIN}}Next{who}{where}: {step['command']}"
