"""Docker's defaults for the fields that a stored spec leaves out."""

from collections.abc import Collection, Mapping
from typing import Any

from swarmpy.model.specs.base import SECOND, compact_json
from swarmpy.model.specs.service import service_view

Json = dict[str, Any]


def service_with_defaults(spec: Json, shared: Collection[str] = (), failure_action: str = "") -> Json:
    """Fill in Docker's defaults for unset fields of a service spec, in place, and return it. `shared` names
    the service's shared volumes, and `failure_action` is its effective one, if that is known.
    """
    view = service_view(compact_json(spec))
    order = view.default_order(shared)
    # A client may send these back. An explicit rollback would also apply after a migration.
    update_action = "pause" if view.may_write_alone(shared) else failure_action or view.update.failure_action
    task = spec.setdefault("TaskTemplate", {})
    container = task.get("ContainerSpec")
    if container is not None:
        container.setdefault("StopGracePeriod", 10 * SECOND)
        container.setdefault("DNSConfig", {})
    task.setdefault("Resources", {})
    restart = task.setdefault("RestartPolicy", {"Condition": "any", "Delay": 5 * SECOND, "MaxAttempts": 0})
    restart.setdefault("Condition", "any")
    restart.setdefault("Delay", 5 * SECOND)
    restart.setdefault("MaxAttempts", 0)
    task.setdefault("Placement", {})
    is_job = not spec.get("Mode", {}).keys().isdisjoint(("ReplicatedJob", "GlobalJob"))
    if not is_job:
        for key in ("UpdateConfig", "RollbackConfig"):  # rejected if sent back for a job
            config = spec.setdefault(key, {"Parallelism": 1})
            config.setdefault("Parallelism", 0)
            config.setdefault("FailureAction", update_action if key == "UpdateConfig" else "pause")
            config["Monitor"] = config.get("Monitor") or 5 * SECOND
            config.setdefault("MaxFailureRatio", 0)
            config["Order"] = config.get("Order") or order
    spec.setdefault("EndpointSpec", {}).setdefault("Mode", "vip")
    return spec


_SWARM_DEFAULTS: Json = {
    "Name": "default",
    "Labels": {},
    "Orchestration": {"TaskHistoryRetentionLimit": 5},
    "Raft": {
        "SnapshotInterval": 10000,
        "KeepOldSnapshots": 0,
        "LogEntriesForSlowFollowers": 500,
        "ElectionTick": 10,
        "HeartbeatTick": 1,
    },
    "Dispatcher": {"HeartbeatPeriod": 5 * SECOND},
    "CAConfig": {"NodeCertExpiry": 90 * 24 * 3600 * SECOND},
    "TaskDefaults": {},
    "EncryptionConfig": {"AutoLockManagers": False},
}
CA_SECRET_FIELDS = ("SigningCACert", "SigningCAKey")


def swarm_with_defaults(spec: Json) -> Json:
    """Return the spec with Docker's defaults for unset fields. Docker treats 0 as unset for some of them."""
    result: Json = dict(spec)
    for key, default in _SWARM_DEFAULTS.items():
        given = spec.get(key)
        if isinstance(default, Mapping) and isinstance(given, Mapping):
            parts = {name: given.get(name) for name in default}
            retained = {name: item for name, item in given.items() if name not in CA_SECRET_FIELDS}
            filled = {
                name: default[name] if part is None or (part == 0 and name in _ZERO_IS_UNSET) else part
                for name, part in parts.items()
            }
            result[key] = {**retained, **filled}
        else:
            result[key] = given or default
    return result


_ZERO_IS_UNSET = frozenset(
    {"SnapshotInterval", "LogEntriesForSlowFollowers", "ElectionTick", "HeartbeatTick", "HeartbeatPeriod",
     "NodeCertExpiry"}
)  # fmt: skip
