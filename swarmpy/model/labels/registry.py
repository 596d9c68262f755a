"""Registry of the service labels that configure a swarmpy feature, with a parser for each.

Admission, the CLI's flags and the Compose loader all validate through this module. A parser is imported only
when its label is used, so that the CLI starts fast.
"""

from collections.abc import Mapping
from importlib import import_module
from typing import Any

from swarmpy.model.text import without_passwords

PREFIX = "io.swarmpy."
_JOBS = ("replicated-job", "global-job")
_FLAGS = {"routes": "route"}
"""The flags that are not named as their label is."""

LABELS: dict[str, tuple[str, tuple[str, ...]]] = {
    "autoscale": ("swarmpy.model.labels.autoscale:parse", ("replicated",)),
    "canary": ("swarmpy.model.labels.canary:parse", ("replicated",)),
    "checkpoint": ("swarmpy.model.labels.checkpoints:parse", ("replicated",)),
    "depends-on": ("swarmpy.model.labels.dependencies:parse", ()),
    "leave-volume": ("swarmpy.model.labels.volumes:parse_leave", ()),
    "log-history": ("swarmpy.model.labels.history:parse_switch", ()),
    "release-snapshot": ("swarmpy.model.labels.snapshots:parse_release", ()),
    "replicated-volumes": ("swarmpy.model.labels.replication:parse", ("replicated", "replicated-job")),
    "routes": ("swarmpy.model.labels.routes:parse", ("replicated", "global")),
    "schedule": ("swarmpy.model.labels.cron:parse_cron", _JOBS),
    "schedule-catch-up": ("swarmpy.model.labels.cron:parse_catch_up", _JOBS),
    "schedule-history": ("swarmpy.model.labels.cron:parse_history", _JOBS),
    "schedule-overlap": ("swarmpy.model.labels.cron:parse_overlap", _JOBS),
    "schedule-suspend": ("swarmpy.model.labels.cron:parse_suspend", _JOBS),
    "schedule-timezone": ("swarmpy.model.labels.cron:parse_timezone", _JOBS),
    "skip-rebalance": ("swarmpy.model.labels.rebalance:parse_skip", ("replicated",)),
    "snapshot-command": ("swarmpy.model.labels.snapshots:parse_command", ()),
}
"""By name without `PREFIX`: the parser as "MODULE:FUNCTION", and the service modes that allow the label
(empty for all). A parser takes the value, and raises ValueError with the reason and the remedy.
"""


class LabelError(ValueError):
    """A service cannot have `label` with its present value."""

    def __init__(self, label: str, message: str) -> None:
        super().__init__(message)
        self.label = label


def parse(name: str, text: str) -> Any:
    """Parse a value of the label `name`. Raises ValueError."""
    module, _, function = LABELS[name][0].partition(":")
    return getattr(import_module(module), function)(text)


def check(labels: Mapping[str, str], mode: str) -> None:
    """Validate the labels of a service whose mode is `mode`, such as "replicated". Raises LabelError."""
    for name, (_, modes) in LABELS.items():
        label = PREFIX + name
        if (text := labels.get(label)) is None:
            continue
        try:
            parse(name, text)
        except ValueError as error:
            raise LabelError(
                label, f"invalid label {label}={without_passwords(text)[:200]}: {error}"
            ) from None
        if name.startswith("schedule-") and f"{PREFIX}schedule" not in labels:
            raise LabelError(
                label, f"{label} (--{name}) needs a schedule: add {PREFIX}schedule (--schedule), or remove it"
            )
        if modes and mode not in modes:
            raise LabelError(
                label,
                f"{label} (--{_FLAGS.get(name, name)}) cannot be used with mode {mode}: remove it, or "
                f"use mode {' or '.join(modes)}",
            )


def check_container(labels: Mapping[str, str]) -> None:
    """Reject a service label among a container's labels, where it would do nothing. Raises LabelError."""
    for name in LABELS:
        if (label := PREFIX + name) in labels:
            raise LabelError(
                label,
                f"{label} is a service label: set it with --{_FLAGS.get(name, name)}, or in a stack file "
                "under deploy.labels instead of labels",
            )
