"""Adapts a stack's specs to the limits of a clone (limits.py), so that production's files deploy to it.

Adapting a spec a second time changes nothing, because the specs of a rollback pass through here too.
"""

import dataclasses
import hashlib
from collections.abc import Iterator

from msgspec.structs import replace

from swarmpy.features.stacks.plan.copies import limits, references
from swarmpy.features.stacks.plan.copies.hosts import Hosts
from swarmpy.features.stacks.plan.copies.mounts import MAX_NAME, OwnVolumes, own_name
from swarmpy.features.stacks.plan.copies.references import Json
from swarmpy.features.stacks.plan.deploy.model import Alias, File, OptionalKeys, Remarks, Stack, StackError
from swarmpy.model.errors import FailedPrecondition
from swarmpy.model.kinds import REGISTRY
from swarmpy.model.labels import (
    FORWARD_AUTH_LABEL,
    ISOLATED_LABEL,
    NAMESPACE_LABEL,
    cron,
    dependencies,
    namespaces,
    routes,
)
from swarmpy.model.labels.volumes import FROM_LABEL
from swarmpy.model.objects import Clone, StackSettings
from swarmpy.model.specs import (
    ContainerSpec,
    ServiceSpec,
    compact_json,
    file_view,
    network_view,
    parse_spec,
    service_view,
)
from swarmpy.model.specs.network import VNI_OPTION
from swarmpy.plan.access.fields import FILE_LOG_DRIVERS
from swarmpy.plan.lookup import forward_auth
from swarmpy.plan.releases import history
from swarmpy.plan.settings.specs import SUSPEND_LABEL, has_invalid_routes
from swarmpy.state.cluster_state import ClusterState

FILE_ADVICE = "a volume cannot stand for a single file: mount it read-only (:ro), or mount its folder"


def adapt(state: ClusterState, clone: Clone, stack: Stack, settings: StackSettings) -> Stack:
    """Return the stack as its clone runs it, with a note on each difference. Raises StackError."""
    return _Adaptation(state, clone, stack, settings).run()


def job_hash(container: ContainerSpec) -> str:
    """Return a hash that identifies a job's version, from its image, command and arguments.

    Only the digest of a pinned image counts, because a built image has a different name in each stack.
    """
    words = (container.image.rpartition("@")[2], *container.command, "", *container.args)
    return hashlib.sha256("\0".join(words).encode(errors="replace")).hexdigest()[:16]


class _Adaptation:
    def __init__(self, state: ClusterState, clone: Clone, stack: Stack, settings: StackSettings) -> None:
        self._state = state
        self._clone = clone
        self._stack = stack
        self._views = [service_view(text) for text, _ in stack.services]
        self._addresses = references.fixed_addresses(parse_spec(text) for text, _ in stack.services)
        self._hosts = Hosts(state, clone, settings)
        self._volumes = OwnVolumes(state, clone, self._views)
        self._networks = {network_view(text).name: text for text in map(self._own_network, stack.networks)}
        self._files = tuple(map(self._own_file, stack.files))
        names = {*history.service_names(state, clone.id), *(view.name for view in self._views)}
        self._names = {f"{clone.source}{name.removeprefix(clone.id)}".lower(): name for name in names}
        """The clone's services, by their names in the source."""
        self._absent = {name for name in clone.finished_jobs if state.service_named(name) is None}
        self._absent -= {view.name for view in self._views if not self._has_run(view)}

    def _has_run(self, view: ServiceSpec) -> bool:
        return self._clone.finished_jobs.get(view.name) == job_hash(view.task_template.container)

    def run(self) -> Stack:
        stack = self._stack
        services = []
        remarks = dict(stack.remarks)
        for view, (text, auth) in zip(self._views, stack.services, strict=True):
            spec = parse_spec(text)
            if view.task_template.container_spec is not None:  # otherwise admission refuses it
                notes = list(self._rewrite(spec, view))
                remarks[view.name] = remarks.get(view.name, Remarks()).extended(notes=notes)
            services.append((compact_json(spec), auth))
        kept = (key.partition("/") for key in stack.declared)
        return dataclasses.replace(
            stack,
            networks=tuple(self._networks.values()),
            files=self._files,
            services=tuple(services),
            declared=stack.declared | {f"{kind}/{self._own(name)}" for kind, _, name in kept},
            optional={name: self._own_keys(keys) for name, keys in stack.optional.items()},
            remarks=remarks,
            skipped_jobs=stack.skipped_jobs | self._absent,
        )

    def _own(self, name: str) -> str:
        return own_name(self._clone, name, MAX_NAME)

    def _own_keys(self, keys: OptionalKeys) -> OptionalKeys:
        aliases = tuple(Alias(name=one.name, network=self._own(one.network)) for one in keys.aliases)
        start_after = tuple(name for name in keys.start_after if name not in self._absent)
        return replace(keys, aliases=aliases, start_after=start_after)

    def _as_own(self, text: str) -> Json:
        spec: Json = parse_spec(text)
        labels = (spec.get("Labels") or {}) | {NAMESPACE_LABEL: self._clone.id}
        return spec | {"Name": self._own(spec.get("Name", "")), "Labels": labels}

    def _own_file(self, file: File) -> File:
        kind, text, data = file
        return kind, compact_json(self._as_own(text)), data

    def _own_network(self, text: str) -> str:
        """Return a network's spec for the clone: an overlay network with the clone's name and its own
        subnets.
        """
        spec = self._as_own(text)
        references.drop_subnets(spec)
        (spec.get("Options") or {}).pop(VNI_OPTION, None)
        if network_view(text).node_local:
            spec = {"Name": spec["Name"], "Labels": spec["Labels"], "Driver": "overlay"}
        return compact_json(spec)

    def _rewrite(self, spec: Json, view: ServiceSpec) -> Iterator[str]:
        """Change a service's spec in place, and yield the notes."""
        container = spec["TaskTemplate"]["ContainerSpec"]
        spec["Labels"] = spec.get("Labels") or {}
        container["Labels"] = container.get("Labels") or {}
        self._check_files(view)
        yield from self._volumes.rewrite(container, view.task_template.container.mounts)
        yield from self._join_own_networks(spec)
        yield from self._move_routes(spec["Labels"], view)
        yield from references.close(spec, "clone")
        yield from references.drop_addresses(spec, self._addresses, "clone")
        yield from _limit_tasks(spec, view)
        yield from self._isolate(spec["TaskTemplate"], view)
        self._use_own_files(container)
        self._await_own_services(spec["Labels"], container["Labels"])
        references.replace_hosts(container, self._hosts.in_variables)
        references.take_original_name(self._clone.source, self._clone.id, spec)

    def _check_files(self, view: ServiceSpec) -> None:
        for mount in view.task_template.container.mounts:
            bind = self._stack.binds.get(mount.source)
            if mount.type == "bind" and mount.may_store_data and bind is not None and bind.data:
                message = f"a clone cannot write to {mount.source}, and {FILE_ADVICE}"
                raise StackError("service", view.name, FailedPrecondition(message))

    def _join_own_networks(self, spec: Json) -> Iterator[str]:
        """Attach the service to the clone's own networks, and yield a note on each outside network replaced.

        The clone's services still find each other on the replacement.
        """
        template = spec["TaskTemplate"]
        legacy = spec.pop("Networks", None)
        joined: dict[str, Json] = {}
        for attachment in template.get("Networks") or legacy or [{"Target": "bridge"}]:
            target = attachment.get("Target", "")
            name = self._state.networks[target].name if target in self._state.networks else target
            own = name
            if name not in ("host", "none"):  # `limits` refuses the host network
                own = self._own("default" if name == "bridge" else name)
            if own != name:
                self._networks.setdefault(own, self._own_network(compact_json({"Name": own})))
            if own != name and not name.startswith(f"{self._clone.source}_"):
                yield f"it joins the clone's own network {own}, in place of {name}"
            joined.setdefault(own, attachment | {"Target": own})
        template["Networks"] = list(joined.values())

    def _move_routes(self, labels: dict[str, str], view: ServiceSpec) -> Iterator[str]:
        labels.pop(FORWARD_AUTH_LABEL, None)  # the settings add it if one of the clone's routes needs it
        if not view.routes or has_invalid_routes(view):
            return
        moved = {}
        for one in self._hosts.move(view.routes):
            route = references.ask_own_service(one, self._names, self._hosts.in_variables)
            auth = route.forward_auth
            if auth and not forward_auth.own_name(self._clone.id, auth.service, self._names.values()):
                yield f"route {route.address} has only the clone's password, and does not ask {auth.service}"
                route = route._replace(forward_auth=None)
            moved[route.address] = route
        del labels[routes.LABEL]
        if moved:
            labels[routes.LABEL] = routes.format_routes(moved.values())
        for route in view.routes:
            if not any(self._hosts.move([route])):
                yield f"route {route.address} is left out: a clone serves only the hosts of --route"

    def _isolate(self, template: Json, view: ServiceSpec) -> Iterator[str]:
        labels = template["ContainerSpec"]["Labels"]
        labels.pop(ISOLATED_LABEL, None)
        if not self._clone.is_isolated:
            return
        labels[ISOLATED_LABEL] = "true"
        driver = view.task_template.log_driver
        if driver is not None and driver.name not in (*FILE_LOG_DRIVERS, ""):
            del template["LogDriver"]
            yield f"a clone's logs stay on the nodes: the log driver {driver.name} is left out"

    def _use_own_files(self, container: Json) -> None:
        """Point each secret and config reference at the clone's copy, if the clone has one."""
        declared = {(kind, file_view(text).name) for kind, text, _ in self._files}
        for kind in ("secret", "config"):
            prefix = kind.title()
            for reference in container.get(f"{prefix}s") or ():
                name = reference.get(f"{prefix}Name", "")
                copy = self._state.named(REGISTRY[kind], self._own(name))
                if name != self._own(name) and (copy or (kind, self._own(name)) in declared):
                    reference |= {f"{prefix}Name": self._own(name), f"{prefix}ID": copy.id if copy else ""}

    def _await_own_services(self, labels: dict[str, str], container_labels: dict[str, str]) -> None:
        references.await_own_services(labels, self._names)
        absent = {name.lower() for name in self._absent}
        for key in labels.keys() & {dependencies.LABEL, dependencies.ORDER_LABEL}:
            entries = [
                one for one in labels.pop(key).split(",") if one.partition(":")[0].lower() not in absent
            ]
            if entries:
                labels[key] = ",".join(entries)
        shared = namespaces.shared_by(container_labels)
        if shared.owner:
            owner = self._names.get(shared.owner.lower(), shared.owner)
            container_labels[namespaces.LABEL] = str(shared._replace(owner=owner))
        if FROM_LABEL in container_labels:
            lenders = (entry.partition(":") for entry in container_labels[FROM_LABEL].split(","))
            renamed = (self._names.get(name.lower(), name) + colon + mode for name, colon, mode in lenders)
            container_labels[FROM_LABEL] = ",".join(renamed)


def _limit_tasks(spec: Json, view: ServiceSpec) -> Iterator[str]:
    labels = spec["Labels"]
    removed = [labels.pop(label) for label in limits.SCALING_LABELS if label in labels]
    concurrent, completions = view.mode.job_counts
    is_many = view.mode.api_name.startswith("global") or max(view.replicas, concurrent) > 1
    if is_many and view.is_job:
        spec["Mode"] = {"ReplicatedJob": {"MaxConcurrent": 1, "TotalCompletions": completions}}
    elif is_many:
        spec["Mode"] = {"Replicated": {"Replicas": 1}}
    if is_many or removed:
        yield "in a clone it has one replica, and no autoscaler, canary or replicated volume"
    if cron.LABEL in labels and labels.get(SUSPEND_LABEL) != "true":
        labels[SUSPEND_LABEL] = "true"
        yield "a clone's schedules are suspended"
