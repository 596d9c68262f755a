"""Decides which changes to the cluster state get a line in the audit log, and what it says.

A line holds names, IDs, images, counts and the paths of changed spec fields. Other spec values are left out,
because environment variables, arguments and labels often contain credentials.
"""

from collections.abc import Iterable, Iterator
from dataclasses import dataclass, field
from typing import Any

import msgspec

from swarmpy.model import commands as c
from swarmpy.model.audit import Caller
from swarmpy.model.kinds import REGISTRY
from swarmpy.model.labels import NAMESPACE_LABEL
from swarmpy.model.lifecycle import SELF_TERMINATED, TERMINAL, NodeState
from swarmpy.model.network.tunnels import UnderlayChange
from swarmpy.model.objects import (
    Address,
    AnyObject,
    Certificate,
    Choices,
    Cluster,
    Image,
    Network,
    Node,
    Receiver,
    Release,
    Service,
    StackGrants,
    StoredFile,
    Task,
    User,
    kind_of,
)
from swarmpy.model.specs import ServiceSpec, SwarmSpec
from swarmpy.model.specs.base import convert_spec, parse_spec
from swarmpy.model.specs.defaults import service_with_defaults, swarm_with_defaults
from swarmpy.plan.canary import notes as canary_notes
from swarmpy.plan.cron.notes import changed_runs, run_fields
from swarmpy.plan.declaration import ROUTINE
from swarmpy.plan.lookup.choices import unpacked
from swarmpy.plan.orchestrator.failures import failure_message, is_failure
from swarmpy.plan.orchestrator.modes.registry import mode_of
from swarmpy.plan.rules import Rules
from swarmpy.state.changes import Change, Put
from swarmpy.state.cluster_state import ClusterState

_AVAILABILITY_PHRASES = {"drain": "node drained", "pause": "node paused", "active": "node activated"}
_UPDATE_PHRASES = {
    "completed": "service update completed",
    "paused": "service update paused",
    "rollback_completed": "service rollback completed",
    "rollback_paused": "service rollback paused",
}
_CONTROL_PHRASES = {"pause": "service update paused", "resume": "service update resumed"}
_RUN_PHRASES = {
    "running": "job run started",
    "queued": "job run queued",
    "succeeded": "job run succeeded",
    "failed": "job run failed",
    "replaced": "job run replaced",
    "skipped": "job run skipped",
}
_REBALANCE_PHRASES = {
    "running": "service rebalance started",
    "completed": "service rebalance completed",
    "failed": "service rebalance failed",
    "cancelled": "service rebalance cancelled",
}
_CLUSTER_BOOKKEEPING = frozenset(
    {
        "version",
        "created_at",
        "updated_at",
        "network_keys",
        "revoked",
        "longest_certificate_ns",
        "feature_level",
    }
)
_CLUSTER_FIELDS_WITH_LINES = frozenset(
    {"spec", "worker_token", "manager_token", "root_rotation", "root_cert", "root_key", "api"}
)

Fields = dict[str, object]


@dataclass(frozen=True, slots=True)
class AuditEntry:
    """One line of the audit log."""

    phrase: str
    fields: Fields = field(default_factory=dict)
    warning: bool = False


def describe_command(
    before: ClusterState,
    command: c.AnyCommand,
    changes: list[Change],
    caller: Caller | None,
    rules: Rules,
) -> list[AuditEntry]:
    """Return the entries for a command that was admitted against `before` and made `changes`."""
    entries = [entry for entry, _ in _describe(before, changes, command)]
    if not entries and changes and (phrase := rules.table.find(command).audit) != ROUTINE:
        kind, key = changes[-1].key
        fields: Fields = {"command": command.__struct_config__.tag, "kind": kind, "id": key}
        entries = [AuditEntry(phrase, fields)]
    for entry in entries:
        entry.fields.update(caller.fields() if caller else {})
    return entries


def describe_plan(before: ClusterState, changes: Iterable[Change]) -> list[AuditEntry]:
    """Return the entries for changes that the planners made on their own.

    An entry about a service includes the reason.
    """
    entries = []
    for entry, change in _describe(before, changes, None):
        explained = (*_UPDATE_PHRASES.values(), *_RUN_PHRASES.values(), *_REBALANCE_PHRASES.values())
        if change.key[0] == "service" and entry.phrase not in explained and "reason" not in entry.fields:
            entry.fields["reason"] = change.cause
        entries.append(entry)
    return entries


def has_just_failed(old: AnyObject | None, new: AnyObject | None) -> bool:
    """Return whether the change from `old` to `new` is the failure of a task."""
    return (
        isinstance(new, Task)
        and new.status.state in SELF_TERMINATED
        and not (isinstance(old, Task) and old.status.state in TERMINAL)
        and is_failure(new)
    )


def _describe(
    state: ClusterState, changes: Iterable[Change], command: c.AnyCommand | None
) -> Iterator[tuple[AuditEntry, Change]]:
    written: dict[tuple[str, str], AnyObject | None] = {}
    for change in changes:
        new = change.item if isinstance(change, Put) else None
        if isinstance(new, Task) and new.status.state not in SELF_TERMINATED:
            continue  # by far the most frequent change
        old = written[change.key] if change.key in written else state.object(*change.key)
        written[change.key] = new
        for entry in _describe_change(state, old, new, command):
            yield entry, change


def _describe_change(  # noqa: C901, PLR0911  one for each kind
    state: ClusterState, old: Any, new: Any, command: c.AnyCommand | None
) -> Iterable[AuditEntry]:
    match new or old:
        case Task():
            return [_task_failure(state, new)] if has_just_failed(old, new) else []
        case Service():
            return [*_service(old, new, command), *_job_runs(old, new, command), *_canary(old, new)]
        case Node():
            return _node(old, new, command)
        case Cluster():
            return _cluster(old, new)
        case Certificate():
            return _certificate(old, new)
        case Choices():
            return [_choices(old, new)]
        case Address():
            return _address(state, old, new)
        case User() if isinstance(command, c.SessionCommand | c.UpdateCluster):
            return _session(new, command)
        case User() | StackGrants() as item:
            return [_user(old, new) if isinstance(item, User) else _grants(old, new)]
        case Image() if new is None or not isinstance(command, c.ExpireImages):
            return [_image(old, new)]
        case Release() if new and new.state == "failed" and (old is None or old.state != "failed"):
            fields = {"stack": new.stack, "release": new.number, "services": ",".join(new.failed)}
            return [AuditEntry("release failed", fields, warning=True)]
        case Network() | StoredFile() | Receiver() as item:
            return _receiver(old, new) if isinstance(item, Receiver) else _named_object(state, old, new)
    return []


def _address(state: ClusterState, old: Any, new: Any) -> Iterator[AuditEntry]:
    fields: Fields = {"address": (new or old).name, "id": (new or old).id}
    if old is None or new is None:
        yield AuditEntry("address added" if new else "address removed", fields)
    elif old.suspended and not new.suspended:
        yield AuditEntry("address resumed", fields)
    elif new.floating is not None:
        for node_id in sorted(new.floating.holders - old.floating.holders):
            yield AuditEntry("address moved", {**fields, "node": state.nodes[node_id].hostname})


def _receiver(old: Any, new: Any) -> Iterator[AuditEntry]:
    if old is None or new is None:
        fields: Fields = {
            "receiver": (new or old).name,
            "id": (new or old).id,
            "service": (new or old).service,
        }
        yield AuditEntry("receiver added" if new else "receiver removed", fields)


def _task_failure(state: ClusterState, task: Task) -> AuditEntry:
    node = state.nodes.get(task.node_id)
    fields: Fields = {
        "service": task.service_name,
        "slot": task.slot or None,
        "task": task.id,
        "node": node.hostname if node else task.node_id,
        "state": task.status.state.api_name,
        "exit_code": task.status.exit_code if task.status.container_id else None,
        "error": failure_message(task),
    }
    return AuditEntry("task failed", fields, warning=True)


def _service(old: Service | None, new: Service | None, command: c.AnyCommand | None) -> Iterator[AuditEntry]:
    item = new or old
    assert item is not None
    fields: Fields = {"service": item.name, "id": item.id, "stack": item.view.labels.get(NAMESPACE_LABEL)}
    if new is None:
        yield AuditEntry("service removed", fields)
    elif old is None:
        yield AuditEntry("service created", {**fields, "mode": new.view.mode.api_name, **_summary(new)})
    elif isinstance(command, c.RestartService):
        yield AuditEntry("service restarted", fields)
    elif (status := new.rebalance) is not None and status != old.rebalance:
        fields |= {"moves": len(status.moves), "reason": status.message or None}
        yield AuditEntry(_REBALANCE_PHRASES[status.state], fields, warning=status.state == "failed")
    elif command is None and old.held and not new.held:
        yield AuditEntry("service released", fields)
    elif isinstance(command, c.ControlUpdate) and command.action in _CONTROL_PHRASES:
        yield from [AuditEntry(_CONTROL_PHRASES[command.action], fields)] if old.update != new.update else []
    elif old.active_canary and not new.active_canary and not isinstance(command, c.UpdateService):
        return  # it was promoted or aborted, which has a line of its own
    elif _has_new_spec(old, new) or isinstance(command, c.UpdateService):
        yield _service_update(old, new, command, fields)
    elif new.update is not None and new.update.state != (old.update.state if old.update else ""):
        paused = new.update.state.endswith("paused")
        if phrase := _UPDATE_PHRASES.get(new.update.state):
            yield AuditEntry(phrase, {**fields, "reason": new.update.message if paused else None}, paused)


def _has_new_spec(old: Service, new: Service) -> bool:
    return (old.spec, old.requested.spec, old.held) != (new.spec, new.requested.spec, new.held)


def _service_update(old: Service, new: Service, command: c.AnyCommand | None, fields: Fields) -> AuditEntry:
    if command is not None:
        old = old.requested
        new = new.requested
    rolled_back = new.update is not None and new.update.state == "rollback_started"
    was = _summary(old)
    now = _summary(new)
    fields["changed"] = ",".join(changed_fields(_service_spec(old), _service_spec(new)))
    for key in (key for key in now if was[key] != now[key]):
        fields |= {key: now[key], f"old_{key}": was[key]}
    if isinstance(command, c.AutoscaleService):
        fields["reason"] = f"autoscale: {command.reason}"
    return AuditEntry("service rolled back" if rolled_back else "service updated", fields)


def _job_runs(old: Service | None, new: Service | None, command: c.AnyCommand | None) -> Iterator[AuditEntry]:
    if new is None:
        return
    fields: Fields = {"service": new.name, "id": new.id, "stack": new.view.labels.get(NAMESPACE_LABEL)}
    if new.runs is None and isinstance(command, c.RunJob):
        yield AuditEntry(_RUN_PHRASES["running"], fields)
    for run in changed_runs(old, new):
        warning = run.state in ("failed", "skipped")
        yield AuditEntry(_RUN_PHRASES[run.state], {**fields, **run_fields(run)}, warning)


def _canary(old: Service | None, new: Service | None) -> Iterator[AuditEntry]:
    if new is None or new.canary is None:
        return
    fields: Fields = {"service": new.name, "id": new.id, "stack": new.view.labels.get(NAMESPACE_LABEL)}
    for decision in canary_notes.new_decisions(old, new):
        details = canary_notes.decision_fields(new.canary, decision)
        yield AuditEntry(
            canary_notes.PHRASES[decision.action], {**fields, **details}, decision.action == "abort"
        )


def _summary(service: Service) -> Fields:
    image = service.view.task_template.container.image
    return {"image": image, "replicas": mode_of(service).replicas(service)}


def _node(old: Node | None, new: Node | None, command: c.AnyCommand | None) -> Iterator[AuditEntry]:
    item = new or old
    assert item is not None
    fields: Fields = {"node": item.hostname, "id": item.id}
    if new is None:
        yield AuditEntry("node removed", {**fields, "force": getattr(command, "force", None)})
    elif old is None:
        yield AuditEntry("node joined", {**fields, "role": new.role.api_name, "address": new.status.address})
    elif old.spec != new.spec:
        changed = set(changed_fields(old.view, new.view))
        if "Availability" in changed:
            yield AuditEntry(_AVAILABILITY_PHRASES[new.view.availability], dict(fields))
        if "Role" in changed:
            yield AuditEntry("node promoted" if new.view.role == "manager" else "node demoted", dict(fields))
        if others := changed - {"Availability", "Role"}:
            yield AuditEntry("node updated", {**fields, "changed": ",".join(sorted(others))})
    elif new.status.state is NodeState.DOWN and new.status.has_left and not old.status.has_left:
        yield AuditEntry("node left", fields)
    elif new.status.state is NodeState.DOWN is not old.status.state:
        yield AuditEntry("node down", {**fields, "reason": new.status.message}, warning=True)
    elif (old.status.state, new.status.state) == (NodeState.DOWN, NodeState.READY):
        yield AuditEntry("node ready again", fields)
    elif old.tunnel and new.tunnel and old.tunnel.retired_key != new.tunnel.retired_key:
        yield AuditEntry("tunnel key retired", {**fields, "key": new.tunnel.retired_key})
    elif old.tunnel and new.tunnel and old.tunnel.public_key != new.tunnel.public_key:
        yield AuditEntry("tunnel key accepted", {**fields, "key": new.tunnel.public_key})


def _cluster(old: Cluster | None, new: Cluster) -> Iterator[AuditEntry]:
    if old is None:
        yield AuditEntry("cluster created", {"id": new.id})
        return
    was = old.root_rotation
    rotation = new.root_rotation
    if rotation is not None and (was is None or was.new_cert != rotation.new_cert):
        yield AuditEntry("CA rotation started", {"id": new.id})
    elif rotation is None and was is not None:
        yield AuditEntry("CA rotation completed", {"id": new.id})
    differing = [name for name in new.__struct_fields__ if getattr(old, name) != getattr(new, name)]
    for role in ("worker", "manager"):
        if f"{role}_token" in differing:
            yield AuditEntry("join token rotated", {"role": role})
    if new.api is not None and "api" in differing:
        rotated = old.api is not None and old.api.cert != new.api.cert
        yield AuditEntry("API listener updated", {"port": new.api.port, "root_rotated": rotated or None})
    if "underlay_change" in differing:
        yield from _underlay(old.underlay_change, new.underlay_change)
        differing = [name for name in differing if name not in ("underlay_change", "wireguard")]
    others = [name for name in differing if name not in _CLUSTER_BOOKKEEPING | _CLUSTER_FIELDS_WITH_LINES]
    if changed := [*changed_fields(_swarm_spec(old), _swarm_spec(new)), *others]:
        yield AuditEntry("cluster updated", {"changed": ",".join(changed)})


def _underlay(old: UnderlayChange | None, new: UnderlayChange | None) -> Iterator[AuditEntry]:
    if new is not None and new.errors:
        yield AuditEntry(
            "underlay check failed", {"underlay": new.target, "error": new.errors[0]}, warning=True
        )
    elif new is not None:
        yield AuditEntry("underlay check started", {"underlay": new.target})
    elif old is not None and not old.errors:
        yield AuditEntry("underlay changed", {"underlay": old.target})


def _certificate(old: Any, new: Any) -> Iterator[AuditEntry]:
    if new is None:
        return
    fields: Fields = {"host": new.host, "issuer": new.issuer}
    if new.chain and (old is None or old.chain != new.chain):
        yield AuditEntry("route certificate stored", fields)
    elif new.failure and not (old and old.failure and old.failure.message == new.failure.message):
        yield AuditEntry("route certificate failed", {**fields, "error": new.failure.message}, warning=True)


def _grants(old: Any, new: Any) -> AuditEntry:
    before, after = (set(item.grants if item else ()) for item in (old, new))
    changed = {"added": ",".join(sorted(after - before)), "removed": ",".join(sorted(before - after))}
    return AuditEntry("stack grants updated", {"stack": (new or old).id, **changed})


def _choices(old: Any, new: Any) -> AuditEntry:
    if old is new:  # the upgrade commits what its conversion wrote
        old = None
    before, after = (
        {f"{one.kind.name}={one.value}".removesuffix("=") for one in unpacked(item)} for item in (old, new)
    )
    changed = {"added": ",".join(sorted(after - before)), "removed": ",".join(sorted(before - after))}
    return AuditEntry("choices updated", {(new or old).scope: (new or old).name, **changed})


def _session(user: User, command: c.AnyCommand) -> list[AuditEntry]:
    if isinstance(command, c.RenewSession):
        return []
    phrase = "user signed in" if isinstance(command, c.SignIn) else "user signed out"
    return [AuditEntry(phrase, {"user": user.name, "id": user.id})]


def _user(old: Any, new: Any) -> AuditEntry:
    fields: Fields = {"user": (new or old).name, "id": (new or old).id}
    if new is None:
        return AuditEntry("user removed", fields)
    if old is not None and old.is_suspended and old.with_suspension(on=False).credentials == new.credentials:
        return AuditEntry("user resumed", fields)
    if old is not None and old.credentials != new.credentials:
        return AuditEntry("user token rotated" if new.credentials else "user token revoked", fields)
    fields |= {"role": new.role, "stacks": ",".join(new.stacks), "grants": ",".join(new.grants)}
    return AuditEntry("user created" if old is None else "user updated", fields)


def _image(old: Any, new: Any) -> AuditEntry:
    if new is None:
        return AuditEntry("image removed", {"image": old.name, "id": old.digest})
    if old is not None and (lost := sorted(set(old.tags) - set(new.tags))):
        return AuditEntry("image untagged", {"image": ",".join(lost), "id": new.digest})
    return AuditEntry("image pushed", {"image": new.name, "id": new.digest})


def _named_object(state: ClusterState, old: Any, new: Any) -> Iterator[AuditEntry]:
    """Describe a change to a network, secret or config."""
    item = new or old
    kind = REGISTRY[kind_of(item)]
    fields: Fields = {kind.name: item.name, "id": item.id, "stack": item.view.labels.get(NAMESPACE_LABEL)}
    if old is None and kind.revision(new) == 1:
        yield AuditEntry(f"{kind.name} created", fields)
    elif old is None:
        yield AuditEntry(f"{kind.name} updated", {**fields, "changed": "Data", "revision": new.revision})
    elif new is None or kind.removed(new):
        current = state.named(kind, old.name)  # old revisions and removed networks are deleted later
        if current is not None and current.id == old.id:
            yield AuditEntry(f"{kind.name} removed", fields)
    elif old.spec != new.spec:
        changed = ",".join(changed_fields(old.view, new.view))
        yield AuditEntry(f"{kind.name} updated", {**fields, "changed": changed})


def _service_spec(service: Service) -> ServiceSpec:
    """Return the service's spec with its defaults filled in.

    Clients send back the defaults that they were shown, and that must not be logged as a change.
    """
    spec = service_with_defaults(parse_spec(service.spec), service.shared_names)
    if service.view.mode.api_name == "replicated":
        spec["Mode"] = {"Replicated": {"Replicas": service.view.replicas}}
    return convert_spec(ServiceSpec, spec)


def _swarm_spec(cluster: Cluster) -> SwarmSpec:
    return convert_spec(SwarmSpec, swarm_with_defaults(parse_spec(cluster.spec)))


def changed_fields(old: msgspec.Struct, new: msgspec.Struct, prefix: str = "") -> Iterator[str]:
    """Yield the API paths of the fields that differ between two specs. Maps and lists are not entered."""
    for name, api_name in zip(new.__struct_fields__, new.__struct_encode_fields__, strict=True):
        before = getattr(old, name)
        after = getattr(new, name)
        if before == after:
            continue
        if isinstance(before, msgspec.Struct) and type(before) is type(after):
            yield from changed_fields(before, after, f"{prefix}{api_name}.")
        else:
            yield prefix + api_name
