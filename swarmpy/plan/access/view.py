"""The cluster state as a viewer or deployer sees it: only the objects of its stacks, and for a viewer without
the values that may be credentials. API handlers read this in place of the state, so they need no filters.
"""

import dataclasses
import re
import zlib
from collections.abc import Callable, Iterable
from functools import cached_property, lru_cache
from typing import Any

import msgspec
from msgspec.structs import replace

from swarmpy.model.grants import Grant
from swarmpy.model.images import repository_of
from swarmpy.model.kinds import REGISTRY, SERVICE
from swarmpy.model.labels import NAMESPACE_LABEL, ROUTES_LABEL, lifecycle_hooks
from swarmpy.model.labels.snapshots import COMMAND_LABEL
from swarmpy.model.lifecycle import holds_resources
from swarmpy.model.objects import (
    Checkpoint,
    Cluster,
    Config,
    Image,
    ReleaseSpec,
    Service,
    Task,
    TaskStatus,
    User,
)
from swarmpy.model.specs import compact_json, parse_spec
from swarmpy.plan.access.masking import Mask, stack_of_any, stored_secrets
from swarmpy.plan.access.ownership import Owner, specs_of, stack_of, with_previews
from swarmpy.plan.access.snapshots import narrowed_runs, redacted_settings
from swarmpy.plan.orchestrator.slots import spec_parts
from swarmpy.plan.volumes.data import bound_paths
from swarmpy.state.changes import Put
from swarmpy.state.cluster_state import ClusterState, build_indexes
from swarmpy.state.table import Table

CLUSTER_FIELDS = (
    *("id", "version", "created_at", "updated_at", "spec", "root_cert", "root_rotation", "feature_level"),
    *("address_pools", "subnet_size", "data_path_port", "volume_affinity", "disk_threshold", "log_rotation"),
    *("acme", "internal_ca", "wireguard", "ingress_isolation", "history_bytes", "memory_guard"),
    *("replace_ejected", "health_grace", "repairs_paused_until"),
)
"""The fields of the cluster object that reports need.

All other fields have their default values in a view.
"""
_PASSWORD_HASH = re.compile(r"(basic-auth *= *[^:,;\n]*:)[^,;\n]*")
_NO_HASH = f"$6$hidden${'.' * 86}"
"""Takes the place of a route's password hash. The route must stay valid to be listed."""


class Visibility:
    """Decides which objects a user who is limited to some stacks may see: theirs and their previews'."""

    def __init__(self, state: ClusterState, user: User) -> None:
        self.state = state
        self.stacks = with_previews(state, user)
        self._owners = [Owner(state, stack) for stack in self.stacks]

    @cached_property
    def services(self) -> list[Service]:
        """The services of the user's stacks."""
        return [service for owner in self._owners for service in owner.own_services]

    def tasks(self) -> Iterable[Task]:
        """Yield the visible services' tasks, and those still stopping after their service was removed."""
        for service in self.services:
            yield from (self.state.task_map_of(service.id) or {}).values()
        for key in self.state.removed_services_with_tasks():
            tasks = self.state.tasks_of(key)
            yield from (
                task for task in tasks if task.view.container.labels.get(NAMESPACE_LABEL) in self.stacks
            )

    def labelled(self, kind: str) -> Iterable[Any]:
        """Yield the networks, secrets or configs that the stacks own, use or are granted."""
        used = {key for service in self.services for key in SERVICE.references(service)}
        for item in self.state.table(REGISTRY[kind]).rows.values():
            if stack_of(item) in self.stacks or self._is_granted(kind, item.name):
                yield item
            elif (kind, item.id) in used or (kind == "network" and item.view.ingress):
                yield replace(item, data=b"") if kind == "config" else item

    def sees_volume(self, name: str) -> bool:
        """Return whether the volume belongs to one of the stacks, or is granted to one."""
        return self._is_granted("volume", name) or any(owner.owns_volume(name) for owner in self._owners)

    def images(self) -> Iterable[Image]:
        """Yield the pushed images that the stacks may run, with their platforms' images."""
        for image in self.state.images.rows.values():
            granted = any(self._is_granted("image", repository_of(one)) for one in (image.name, *image.tags))
            if granted or any(owner.owns_image(image) for owner in self._owners):
                yield image
                yield from filter(None, (self.state.images.get(variant.id) for variant in image.variants))

    def certificates(self) -> Iterable[Any]:
        """Yield the certificates of the stacks' routes."""
        hosts = {
            route.host for service in self.services for spec in specs_of(service) for route in spec.routes
        }
        return (item for host in hosts for item in self.state.certificates_of(host))

    def choices(self) -> Iterable[Any]:
        """Yield the choices of the stacks and of their services."""
        for item in self.state.choices.rows.values():
            if any(owner.owns_choices(item.scope, item.name) for owner in self._owners):
                yield item

    def _is_granted(self, kind: str, name: str) -> bool:
        return any(owner.has_grant(Grant(kind, name)) for owner in self._owners)


Selector = Callable[[Visibility], Iterable[Any]]


def _by_stack(kind: str) -> Selector:
    return lambda seen: (
        one for one in seen.state.table(REGISTRY[kind]).rows.values() if one.stack in seen.stacks
    )


SELECTORS: dict[str, Selector | None] = {
    "node": lambda seen: seen.state.nodes.rows.values(),
    "service": lambda seen: seen.services,
    "task": Visibility.tasks,
    "network": lambda seen: seen.labelled("network"),
    "secret": lambda seen: seen.labelled("secret"),
    "config": lambda seen: seen.labelled("config"),
    "volume": lambda seen: (one for one in seen.state.volumes.rows.values() if seen.sees_volume(one.name)),
    "replicated-volume": lambda seen: (
        one for one in seen.state.replicated_volumes.rows.values() if seen.sees_volume(one.name)
    ),
    "bind-source": lambda seen: {
        one.id: one
        for service in seen.services
        for path in bound_paths(spec_parts(service.spec)[0])
        for one in seen.state.bind_sources_at(path)
    }.values(),
    "image": Visibility.images,
    "certificate": Visibility.certificates,
    "checkpoint": _by_stack("checkpoint"),
    "release": _by_stack("release"),
    "release-spec": _by_stack("release-spec"),
    "grant": lambda seen: filter(None, map(seen.state.grants.get, seen.stacks)),
    "compose-reading": lambda seen: filter(None, map(seen.state.compose_readings.get, seen.stacks)),
    "clone": lambda seen: filter(None, map(seen.state.clones.get, seen.stacks)),
    "stack-setting": lambda seen: filter(None, map(seen.state.stack_settings.get, seen.stacks)),
    "choice": Visibility.choices,
    "follow": lambda seen: filter(None, map(seen.state.follows.get, seen.stacks)),
    "build": _by_stack("build"),
    "route-health": lambda seen: filter(None, (seen.state.route_health.get(one.id) for one in seen.services)),
    "guest": lambda _: (),
    "user": None,
    "receiver": None,
    "address": None,
    "action": None,
    "snapshot": None,
    "snapshot-placement": None,
    "takeover": None,
}
"""By kind, the selector of the objects that a user with only some stacks sees.

A viewer of all stacks sees every object of these kinds. A kind with None, or without an entry, is for admins
only, except that a deployer sees a part of the snapshots.
"""


@lru_cache(maxsize=20_000)
def redact_spec(text: str, secrets: frozenset[str] = frozenset()) -> str:
    """Return a spec or task template (JSON) without `secrets` and the values that are often credentials."""
    raw = parse_spec(text)
    template = raw.get("TaskTemplate", raw.get("TaskDefaults", raw))
    container = template.get("ContainerSpec", {})
    if "Env" in container:
        container["Env"] = [f"{entry.partition('=')[0]}=" for entry in container["Env"]]
    _hide_commands(container, raw.get("Labels", {}))
    if secrets:
        _mask_text(container, raw.get("Labels", {}), Mask(secrets))
    volumes = (
        mount.get("VolumeOptions", {}).get("DriverConfig", {}) for mount in container.get("Mounts", ())
    )
    for driver in (template.get("LogDriver", {}), *volumes):
        if "Options" in driver:
            driver["Options"] = dict.fromkeys(driver["Options"], "")
    if "TaskTemplate" in raw and ROUTES_LABEL in (labels := raw.get("Labels", {})):
        labels[ROUTES_LABEL] = _PASSWORD_HASH.sub(lambda match: match[1] + _NO_HASH, labels[ROUTES_LABEL])
    return compact_json(raw) if text else ""


def _hide_commands(container: dict[str, Any], labels: dict[str, str]) -> None:
    """Replace commands, arguments, health checks and hooks with `***`.

    They are hidden whole, because a password may be split into words, or come from a client's environment.
    """
    for key in ("Command", "Args"):
        if container.get(key):
            container[key] = ["***"]
    if test := (container.get("Healthcheck") or {}).get("Test"):
        test[1:] = ["***"] if test[1:] else []
    if COMMAND_LABEL in labels:
        labels[COMMAND_LABEL] = "***"
    for label in container.get("Labels", {}).keys() & lifecycle_hooks.LABELS:
        container["Labels"][label] = "***"


def _mask_text(container: dict[str, Any], labels: dict[str, str], mask: Mask) -> None:
    """Mask secrets in the free-text fields of a container and in labels. swarmpy's own labels are skipped
    because they must stay valid, and Docker's stack labels because they hold only names.
    """
    for key in container.keys() & {"Dir", "Hostname", "User"}:
        container[key] = mask.apply(container[key])
    for found in (labels, container.get("Labels", {})):
        for key in (key for key in found if not key.startswith(("io.swarmpy.", "com.docker.stack."))):
            found[key] = mask.apply(found[key])


def _redacted(item: Any, secrets: frozenset[str]) -> Any:
    match item:
        case Service():
            held, canary = (
                part and replace(part, spec=redact_spec(part.spec, secrets))
                for part in (item.held, item.canary)
            )
            spec = redact_spec(item.spec, secrets)
            previous = redact_spec(item.previous_spec, secrets)
            return replace(item, spec=spec, previous_spec=previous, held=held, canary=canary)
        case Task():
            return replace(item, template=redact_spec(item.template, secrets))
        case Checkpoint():
            return replace(item, spec=redact_spec(item.spec, secrets))
        case Config():
            return replace(item, data=b"")
        case ReleaseSpec(kind="service"):
            spec = redact_spec(zlib.decompress(item.data).decode(), secrets)
            return replace(item, data=zlib.compress(spec.encode()))
    return item


def _anonymous(task: Task, number: int) -> Task:
    resources = compact_json({"Resources": msgspec.to_builtins(task.view.resources)})
    return Task(
        id=f"(hidden {number})",
        service_id="",
        service_name="(another stack)",
        node_id=task.node_id,
        template=resources,
        endpoint=task.endpoint,
        desired=task.desired,
        generic=task.generic,
        status=TaskStatus(state=task.status.state),
    )


class View:
    """One user's view. It keeps the last result, and an object that has not changed keeps its identity."""

    def __init__(self, user: User) -> None:
        self._user = user
        self._last: tuple[ClusterState, ClusterState] | None = None
        self._redacted: dict[tuple[str, str], tuple[Any, Any]] = {}
        self._secrets: dict[str, frozenset[str]] = {}

    def of(self, state: ClusterState) -> ClusterState:
        """Return the part of `state` that the user may see."""
        if self._last is None or self._last[0] is not state:
            self._last = state, self._build(state)
        return self._last[1]

    def for_explain(self, view: ClusterState) -> ClusterState:
        """Return `view` with what `explain` needs besides.

        That is what the hidden tasks reserve on their nodes, with nothing that identifies those tasks, and
        the snapshot settings. An explanation says only whether these settings exist.
        """
        state = self._last[0] if self._last else view
        if view.cluster and state.cluster:
            view = dataclasses.replace(view, cluster=replace(view.cluster, snapshots=state.cluster.snapshots))
        tasks = state.tasks.rows.values()
        hidden = (task for task in tasks if task.id not in view.tasks and holds_resources(task.status.state))
        return view.with_changes(Put(_anonymous(task, number)) for number, task in enumerate(hidden))

    def _build(self, state: ClusterState) -> ClusterState:
        seen = Visibility(state, self._user)
        secrets = {one.id: stored_secrets(state, one.id) for one in (*state.follows, *state.clones)}
        earlier = self._redacted if secrets == self._secrets else {}
        self._secrets = secrets
        self._redacted = {}
        tables: dict[str, Any] = {}
        for name, kind in REGISTRY.items():
            select = SELECTORS.get(name)
            if select is None:
                tables[kind.table] = Table({})
                continue
            visible = select(seen) if seen.stacks else state.table(kind).rows.values()
            rows = {}
            for item in visible:
                rows[item.id] = (
                    item if self._user.role == "deployer" else self._redact(state, earlier, name, item)
                )
            tables[kind.table] = Table(rows)
        cluster = state.cluster and Cluster(**{key: getattr(state.cluster, key) for key in CLUSTER_FIELDS})
        if cluster and (driver := cluster.view.task_defaults.log_driver) and driver.options:
            cluster = replace(cluster, spec=redact_spec(cluster.spec))
        if cluster and state.cluster and state.cluster.snapshots and self._user.role == "deployer":
            own = {name: one for name, one in state.cluster.last_releases.items() if name in seen.stacks}
            cluster = replace(
                cluster, snapshots=redacted_settings(state.cluster.snapshots), last_releases=own
            )
            names = {one.name for one in tables["volumes"].rows.values()}
            names.update(path for one in seen.services for path in bound_paths(spec_parts(one.spec)[0]))
            runs = narrowed_runs(state.snapshots, seen.stacks, names)
            tables["snapshots"] = Table({run.id: run for run in runs})
        return dataclasses.replace(state, cluster=cluster, indexes=build_indexes(tables), **tables)

    def _redact(
        self, state: ClusterState, earlier: dict[tuple[str, str], tuple[Any, Any]], kind: str, item: Any
    ) -> Any:
        known = earlier.get((kind, item.id))
        if known is None or known[0] is not item:
            known = item, _redacted(item, self._secrets.get(stack_of_any(state, item), frozenset()))
        self._redacted[kind, item.id] = known
        return known[1]
