"""The cluster settings whose default has changed between releases.

A label of the cluster spec records a choice, and a field of the cluster object holds the value in effect. The
field is empty (0, False or "") in a cluster that is older than the setting.
"""

from collections.abc import Callable, Mapping
from contextlib import suppress
from dataclasses import dataclass
from functools import partial

from swarmpy.model.labels import disks, history, volumes
from swarmpy.model.labels.ejection import REPLACE_LABEL
from swarmpy.model.labels.health import GRACE_LABEL
from swarmpy.model.labels.ingress import ISOLATION_LABEL
from swarmpy.model.labels.memory import GUARD_LABEL

Value = str | int


@dataclass(frozen=True, slots=True)
class Setting:
    """One setting. `default` and `old` are values of its label, and `parse` raises ValueError."""

    label: str
    field: str
    parse: Callable[[str], Value]
    effect: str
    """What the default can disturb in a cluster that had the old value."""
    default: str = "on"
    old: str = "off"

    @property
    def flag(self) -> str:
        """The name of its flag of `swarm update`."""
        return self.label.removeprefix("io.swarmpy.")

    def chosen(self, labels: Mapping[str, str]) -> Value | None:
        """Return the value that the labels choose, if any. An invalid value counts as none, because releases
        from before the setting stored any text.
        """
        with suppress(KeyError, ValueError):
            return self.parse(labels[self.label])
        return None


def _parse_affinity(text: str) -> str:
    if text == volumes.SHARED:
        raise ValueError(
            "the volume affinity shared cannot be the default, because it would let two tasks write to any "
            "database: set it on the services that need it"
        )
    if text not in volumes.DEFAULTS:
        raise ValueError(
            f"invalid label {volumes.LABEL}={text[:40]}: must be auto, required, preferred or none"
        )
    return text


def _parse_switch(label: str, text: str) -> bool:
    if text not in ("on", "off"):
        raise ValueError(f"invalid {label} {text[:40]!r}: use on or off")
    return text == "on"


def _switch(label: str, field: str, effect: str) -> Setting:
    return Setting(label, field, partial(_parse_switch, label), effect)


AFFINITY = Setting(
    volumes.LABEL,
    "volume_affinity",
    _parse_affinity,
    "A task with a local volume waits for its node, instead of starting elsewhere on an empty volume. "
    "Anonymous volumes are kept from each slot's next task on.",
    default=volumes.AUTO,
    old=volumes.PREFERRED,
)
THRESHOLD = Setting(
    disks.THRESHOLD_LABEL,
    "disk_threshold",
    disks.parse_threshold,
    f"A node whose disk is {disks.DEFAULT_THRESHOLD}% full removes unused images.",
    default=str(disks.DEFAULT_THRESHOLD),
)
ROTATION = Setting(
    disks.ROTATION_LABEL,
    "log_rotation",
    disks.parse_rotation,
    "New tasks without log options lose their oldest lines as their logs grow.",
)
ISOLATION = _switch(
    ISOLATION_LABEL,
    "ingress_isolation",
    "Services can no longer call each other over the ingress network. Those that do need an overlay network.",
)
HISTORY = Setting(
    history.CLUSTER_LABEL, "history_bytes", history.parse_limit, "Each node keeps up to 1 GiB of logs."
)
MEMORY_GUARD = _switch(
    GUARD_LABEL,
    "memory_guard",
    "A task that is about to exhaust its node's memory is killed, unless it stays within its reservation.",
)
REPLACEMENT = _switch(
    REPLACE_LABEL, "replace_ejected", "A replica that keeps failing the requests of its route is replaced."
)
HEALTH_GRACE = _switch(
    GRACE_LABEL, "health_grace", "An unhealthy task keeps running where stopping it would not help."
)
SETTINGS = (AFFINITY, THRESHOLD, ROTATION, ISOLATION, HISTORY, MEMORY_GUARD, REPLACEMENT, HEALTH_GRACE)


def with_defaults(labels: Mapping[str, str], stored: Mapping[str, Value]) -> dict[str, Value]:
    """Return each field's value once the settings that nobody chose have their default.

    A stored value that is not empty counts as a choice too, because a client may have dropped its label.
    Every cluster that was created with a volume affinity also began with a disk threshold and log rotation.
    So in such a cluster, an empty value of those two was chosen as well.
    """
    values: dict[str, Value] = {}
    for setting in SETTINGS:
        value = setting.chosen(labels)
        began_on = setting in (THRESHOLD, ROTATION) and stored[AFFINITY.field]
        if value is None and (stored[setting.field] or began_on):
            value = stored[setting.field]
        values[setting.field] = setting.parse(setting.default) if value is None else value
    return values
