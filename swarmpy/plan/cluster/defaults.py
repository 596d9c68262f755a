"""Applies the choices and defaults of model/labels/settings.py to the cluster object."""

import hmac
import json

from msgspec.structs import replace

from swarmpy.model.errors import InvalidArgument
from swarmpy.model.labels.settings import AFFINITY, SETTINGS, Value, with_defaults
from swarmpy.model.objects import BuiltInRepository, Cluster, Repository, SnapshotSettings
from swarmpy.model.restic import BUILT_IN
from swarmpy.model.specs import compact_json, swarm_view

SNAPSHOT_SCHEDULE = "@hourly"
DEFAULT_KEEP_LAST = 5
"""How many of the newest snapshots are always kept. restic's other rules keep one for each hour or day, so a
snapshot taken just after an accident would remove the one from before it.
"""
BUILT_IN_KEEP = {"last": DEFAULT_KEEP_LAST, "hourly": 24, "daily": 7}
NEW_REPOSITORY_KEEP = BUILT_IN_KEEP | {"weekly": 4, "monthly": 12}


def adopt(cluster: Cluster) -> Cluster:
    """Give each setting that nobody chose its default, in a new, an upgraded or a restored cluster."""
    return replace(cluster, **with_defaults(cluster.view.labels, stored_values(cluster)))


def built_in_snapshots(now: int, repository: Repository) -> SnapshotSettings:
    """Return the settings with which the built-in repository starts."""
    return SnapshotSettings(repository=repository, schedule=SNAPSHOT_SCHEDULE, keep=BUILT_IN_KEEP, since=now)


def with_built_in_repository(now: int, cluster: Cluster) -> Cluster:
    """Give a cluster its built-in repository, and use that unless another is configured.

    A planner has no randomness, so the password is derived from secrets that only managers have.
    """
    if cluster.built_in is not None:
        return cluster
    secret = f"{cluster.root_key}{cluster.manager_token}".encode()
    repository = Repository(location=BUILT_IN, password=hmac.new(secret, b"snapshots", "sha256").hexdigest())
    built_in = BuiltInRepository(repository=repository, retired_at=now if cluster.snapshots else 0)
    settings = cluster.snapshots or built_in_snapshots(now, repository)
    return replace(cluster, built_in=built_in, snapshots=settings)


def stored_values(cluster: Cluster) -> dict[str, Value]:
    """Return the settings' fields by name."""
    return {setting.field: getattr(cluster, setting.field) for setting in SETTINGS}


def check_choices(spec: str) -> None:
    """Raise InvalidArgument if a cluster spec gives a setting an invalid value."""
    labels = swarm_view(spec).labels
    try:
        for setting in SETTINGS:
            if setting.label in labels:
                setting.parse(labels[setting.label])
    except ValueError as error:
        raise InvalidArgument(str(error)) from None


def with_spec(cluster: Cluster, spec: str) -> Cluster:
    """Return the cluster with a new spec in effect. Some clients send a spec without its labels, so the
    choices that it leaves out are carried over.
    """
    old = cluster.view.labels
    kept = {setting.label: old[setting.label] for setting in SETTINGS if setting.chosen(old) is not None}
    sent = swarm_view(spec).labels
    labels = {**kept, **sent}
    if labels != sent:
        spec = compact_json({**json.loads(spec), "Labels": labels})
    # The affinity is read from its label, so its field is left as it is. That field tells `adopt` how old the
    # cluster is.
    chosen = {setting.field: setting.chosen(labels) for setting in SETTINGS if setting is not AFFINITY}
    return replace(cluster, spec=spec, **{name: value for name, value in chosen.items() if value is not None})
