"""Flags of `service create` and `service update` that are shorthand for a service label."""

from typing import Any

from swarmpy.cli.commands.service.dependencies import apply_dependency_flags
from swarmpy.cli.commands.service.routes import apply_route_flags
from swarmpy.cli.parser.definitions import Flag, FlagType, ParsedArgs
from swarmpy.model.labels import registry as service_labels

OFF = "none"
"""The flag value that removes the label."""


def _label_flag(name: str, metavar: str, help_text: str, unset: str = "to turn off") -> Flag:
    """Return the flag for the label `name` of `service_labels.LABELS`."""

    def validate(text: str) -> str:
        if text != OFF:
            service_labels.parse(name, text)
        return text

    return Flag(name, FlagType(metavar, validate), f'{help_text} ("{OFF}" {unset}; swarmpy extension)')


LABEL_FLAGS: tuple[Flag, ...] = (
    _label_flag(
        "autoscale",
        "policy",
        "Scale by cpu or memory usage in percent, such as min=2,max=10,cpu=70,window=5m",
    ),
    _label_flag(
        "canary", "steps", "Give a new version a share of the traffic first, such as 10% or 5%:2m,25%:5m"
    ),
    _label_flag("leave-volume", "names", "Allow a change that takes the tasks off the data in these volumes"),
    _label_flag(
        "log-history",
        "true|false",
        "Keep the logs for seven days, also of removed tasks",
        unset="for the default, true",
    ),
    _label_flag("release-snapshot", "required|optional", "Whether a release fails if its snapshot does"),
    _label_flag("replicated-volumes", "sizes", "Keep these volumes on two nodes, such as data=10G"),
    _label_flag("schedule", "cron", 'Run a job on a cron schedule, such as "30 2 * * *" or @hourly'),
    _label_flag("schedule-catch-up", "duration", "How late a missed run may still start (default 1h)"),
    _label_flag("schedule-history", "runs", "Number of finished runs to keep, with their logs (default 5)"),
    _label_flag(
        "schedule-overlap", "policy", "If the last run is in progress: skip (default), queue or replace"
    ),
    _label_flag("schedule-suspend", "true|false", "Start no scheduled runs while true"),
    _label_flag("schedule-timezone", "zone", "IANA time zone of the schedule (default: TZ, or UTC)"),
    _label_flag("checkpoint", "true|false", "Copy the volumes of a routed service before a new image runs"),
    _label_flag("skip-rebalance", "true|false", "Keep `service rebalance` from moving the tasks"),
    _label_flag(
        "snapshot-command",
        "command",
        "Shell command to run in each task before a snapshot, instead of freezing it",
    ),
)


def apply_label_flags(spec: dict[str, Any], parsed: ParsedArgs) -> None:
    """Set or remove the label of each flag that was given."""
    apply_dependency_flags(spec, parsed)
    apply_route_flags(spec, parsed)
    for flag in LABEL_FLAGS:
        if parsed.has(flag.name):
            labels = spec["Labels"] = spec.get("Labels") or {}
            labels[service_labels.PREFIX + flag.name] = parsed.values[flag.name]
            if parsed.values[flag.name] == OFF:
                del labels[service_labels.PREFIX + flag.name]
    if parsed.has("schedule") and parsed.values["schedule"] == OFF:  # its settings go with it
        for name in service_labels.LABELS:
            if name.startswith("schedule-") and not parsed.has(name):
                spec["Labels"].pop(service_labels.PREFIX + name, None)
