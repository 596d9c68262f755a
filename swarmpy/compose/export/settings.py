"""Notes on a cluster's own settings, which no file holds, with the command that sets each."""

import json
import shlex
from typing import Any

from swarmpy.compose.export.source import Json, dig
from swarmpy.compose.export.values import duration
from swarmpy.model.labels import disks, ejection, health, history, ingress, memory

_AFFINITY_LABEL = "io.swarmpy.volume-affinity"
_SETTINGS: dict[tuple[str, ...], tuple[object, str]] = {
    ("DefaultAddrPool",): (["10.0.0.0/8"], "init --default-addr-pool"),
    ("SubnetSize",): (24, "init --default-addr-pool-mask-length"),
    ("DataPathPort",): (4789, "init --data-path-port"),
    ("Spec", "Labels", _AFFINITY_LABEL): ("auto", "swarm update --volume-affinity"),
    ("Spec", "Labels", disks.THRESHOLD_LABEL): ("85", "swarm update --disk-threshold"),
    ("Spec", "Labels", disks.ROTATION_LABEL): (disks.ON, "swarm update --log-rotation"),
    ("Spec", "Labels", history.CLUSTER_LABEL): (history.ON, "swarm update --history"),
    ("Spec", "Labels", ingress.ISOLATION_LABEL): (ingress.ON, "swarm update --ingress-isolation"),
    ("Spec", "Labels", memory.GUARD_LABEL): (memory.ON, "swarm update --memory-guard"),
    ("Spec", "Labels", ejection.REPLACE_LABEL): (ejection.ON, "swarm update --replace-ejected"),
    ("Spec", "Labels", health.GRACE_LABEL): (health.ON, "swarm update --health-grace"),
    ("Spec", "Orchestration", "TaskHistoryRetentionLimit"): (5, "swarm update --task-history-limit"),
    ("Spec", "Dispatcher", "HeartbeatPeriod"): (5 * 10**9, "swarm update --dispatcher-heartbeat"),
    ("Spec", "CAConfig", "NodeCertExpiry"): (90 * 86400 * 10**9, "swarm update --cert-expiry"),
    ("Spec", "EncryptionConfig", "AutoLockManagers"): (False, "swarm update --autolock"),
}
"""By path in the cluster object: the default, and the command and flag that set it."""
_DURATIONS = ("HeartbeatPeriod", "NodeCertExpiry")
_ZERO_IS_A_VALUE = "TaskHistoryRetentionLimit"


def notes(cluster: Json) -> list[str]:
    """Return a note for each setting that is not the default."""
    result = []
    for path, (default, setter) in _SETTINGS.items():
        value = dig(cluster, *path)
        if value != default and (value or (value == 0 and path[-1] == _ZERO_IS_A_VALUE)):
            command, _, flag = setter.rpartition(" ")
            flags = shlex.join(f"{flag}={text}" for text in _flag_values(path[-1], value))
            result.append(f"cluster: {'.'.join(path)}: not in the files; use 'swarmpy {command} {flags}'")
    if name := dig(cluster, "Spec", "TaskDefaults", "LogDriver", "Name"):
        options = dig(cluster, "Spec", "TaskDefaults", "LogDriver", "Options") or {}
        flags = shlex.join([f"--log-driver={name}", *(f"--log-opt={key}={options[key]}" for key in options)])
        result.append(
            f"cluster: Spec.TaskDefaults.LogDriver: not in the files; use 'swarmpy swarm update {flags}'"
        )
    labels = dig(cluster, "Spec", "Labels") or {}
    without_flag = {
        "Spec.Labels": {
            key: value for key, value in labels.items() if ("Spec", "Labels", key) not in _SETTINGS
        },
        "Spec.CAConfig.ExternalCAs": dig(cluster, "Spec", "CAConfig", "ExternalCAs"),
    }
    return result + [
        f"cluster: {field}: left out, because no flag sets {json.dumps(value, ensure_ascii=False)}"
        for field, value in without_flag.items()
        if value
    ]


def _flag_values(field: str, value: Any) -> list[Any]:
    if field in _DURATIONS:
        return [duration(value)]
    if isinstance(value, list):
        return value
    return ["true" if value is True else value]
