"""What `node upgrade`, `install` and `restore` say before a cluster gets this version."""

from collections.abc import Callable, Iterator, Sequence
from typing import Any

from swarmpy import __version__
from swarmpy.client.api import ApiError
from swarmpy.client.errors import CommandError
from swarmpy.host.versions import FIRST_RELEASE, PREVIOUS_RELEASE, is_before_previous
from swarmpy.model import new_defaults
from swarmpy.model.choices import SCRATCH
from swarmpy.model.labels.settings import AFFINITY, ROTATION, SETTINGS, THRESHOLD
from swarmpy.model.text import first_few

Get = Callable[[str], Any]
"""Reads a path of a manager's API. Raises CommandError."""
TIMEOUT = 600.0
"""Seconds for a request, as nodes may have to measure their disks."""
MAX_NAMES = 10
TWO_WAYS = f"""\
Upgrade all nodes to {PREVIOUS_RELEASE} first. Or upgrade all daemons at once, which restarts no container:

    swarmpy swarm update --dispatcher-heartbeat 1h    # on a manager, so that no task is replaced
    sudo systemctl stop swarmpy                       # on every node
    sudo deploy/install.sh                            # on every node, when all have stopped
    swarmpy swarm update --dispatcher-heartbeat 5s    # when all nodes are Ready"""


def older_nodes(get: Get) -> dict[str, str]:
    """Return, by node name, the swarmpy versions that are too old to work with this one.

    Nodes that are down, or already refused as too old, are left out. They can be upgraded later.
    """
    found = {}
    for node in get("/nodes"):
        about = node.get("Description") or {}
        has_reported = (about.get("Engine") or {}).get("EngineVersion")
        version = about.get("SwarmpyVersion") or (FIRST_RELEASE if has_reported else "")
        is_away = node["Status"]["State"] == "down" or node["Status"].get("TooOld")
        if not is_away and is_before_previous(version):
            found[about["Hostname"]] = version
    return found


def describe_older(versions: dict[str, str], notice: Sequence[str] = ()) -> str:
    """Explain why nodes with these versions prevent an upgrade node by node, and what to do."""
    names = first_few([f"{name} runs {version}" for name, version in sorted(versions.items())], MAX_NAMES)
    lines = [f"swarmpy {__version__} works only beside {PREVIOUS_RELEASE}, but {names}.", TWO_WAYS, *notice]
    if notice:
        lines += ["", "Keep old values before the first step, and with the new CLI, which has these flags."]
    return "\n".join([*lines, ""])


def upgrade_notice(get: Get) -> list[str]:
    """Return the lines about the settings that change when a cluster skips releases, if there are any."""
    labels = get("/swarm")["Spec"].get("Labels") or {}
    reported = get("/swarmpy/v1/status")["cluster"]
    stored = {setting.field: reported.get(setting.field, 0) for setting in SETTINGS}
    if AFFINITY.chosen(labels) or stored[AFFINITY.field] != AFFINITY.default:
        stored[AFFINITY.field] = ""  # what the API reports is not the stored value
        if THRESHOLD.chosen(labels) is None or ROTATION.chosen(labels) is None:
            stored |= _disk_settings(get)
    changes = new_defaults.find(labels, stored, [service["Spec"] for service in get("/services")])
    heading = "The upgrade gives these settings their defaults, as nobody chose them."
    return list(describe_defaults(heading, changes))


def _disk_settings(get: Get) -> dict[str, Any]:
    """Return the cluster's disk threshold and log rotation settings.

    Call this only if the values are needed, because the request makes every node measure its disks.
    """
    try:
        reply = get("/swarmpy/v1/system/df")
    except ApiError as error:
        if error.status != 404:
            raise
        return {}  # a release that lacks both settings
    return {THRESHOLD.field: reply["threshold"], ROTATION.field: reply["log_rotation"]}


def describe_defaults(heading: str, changes: Sequence[new_defaults.NewDefault]) -> Iterator[str]:
    """List each change with its effect, and the command that keeps the old value."""
    if changes:
        yield from ("", heading, "No task is restarted or moved for it.")
    for change in changes:
        yield from ("", f"  {change['flag']}: {change['old']} -> {change['new']}", f"    {change['effect']}")
        if change["services"]:
            yield f"    Services: {first_few(change['services'], MAX_NAMES)}"
        yield f"    To keep the old value: swarmpy swarm update --{change['flag']} {change['old']}"


def describe_choices(get: Get) -> list[str]:
    """Return lines that list the mounts with the choice `scratch`, which an upgrade may have stored.

    Each line is the command that removes the choice.
    """
    try:
        choices = get("/swarmpy/v1/choices")["choices"]
    except CommandError:
        return []  # the upgrade has succeeded all the same
    lines = [
        f"  {SCRATCH.command(one['name'], one['value'], remove=True)}"
        for one in choices
        if one["kind"] == SCRATCH.name
    ]
    heading = (
        "These mounts are scratch: no task waits for them, and snapshots leave them out. If one has data:"
    )
    return [heading, *lines] if lines else []
