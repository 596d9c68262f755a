"""The flags of `swarm init` and `swarm update` for the cluster's settings and its default log driver."""

from typing import Any

from swarmpy.cli.parser.definitions import CommandError, Flag, ParsedArgs
from swarmpy.cli.parser.values import LIST, STRING, choice, parse_key_values
from swarmpy.model.labels import disks
from swarmpy.model.labels.settings import SETTINGS

FLAGS = (
    Flag(
        "disk-threshold",
        STRING,
        'Percentage of a disk past which nodes remove unused images, or "off" (swarmpy extension)',
    ),
    Flag(
        "history",
        STRING,
        'Keep logs, figures and events ("on", "off", or the size of the logs per node; swarmpy extension)',
    ),
    Flag("log-driver", STRING, 'Logging driver for services that set none, or "" for each Engine\'s own'),
    Flag("log-opt", LIST, "Options of that logging driver"),
    Flag(
        "log-rotation",
        choice(disks.ON, disks.OFF),
        'Rotate the logs of tasks that have no log options ("on", "off"; swarmpy extension)',
    ),
)


def apply_settings(spec: dict[str, Any], parsed: ParsedArgs) -> None:
    """Write the given flags into a cluster spec. Raises CommandError."""
    for setting in SETTINGS:
        if parsed.has(setting.flag):
            text = parsed.get_str(setting.flag)
            try:
                setting.parse(text)
            except ValueError as error:
                raise CommandError(str(error)) from None
            spec["Labels"] = {**(spec.get("Labels") or {}), setting.label: text}
    name = parsed.get_str("log-driver")
    options = parse_key_values(parsed.get_list("log-opt"))
    if options and not name:
        raise CommandError(
            "--log-opt requires --log-driver: the driver and its options are replaced together"
        )
    if parsed.has("log-driver"):
        spec["TaskDefaults"] = {"LogDriver": {"Name": name, "Options": options}} if name else {}
