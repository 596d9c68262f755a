"""Admission of commands on secrets and configs, which differ only in their size limit."""

import hmac
import re
from collections.abc import Callable
from functools import partial
from typing import Any

from msgspec.structs import replace

from swarmpy.model import commands as c
from swarmpy.model.errors import AlreadyExists, InvalidArgument, NotFound, OutOfSequence, Unimplemented
from swarmpy.model.kinds import REGISTRY, Kind
from swarmpy.model.limits import MAX_FILE_BYTES
from swarmpy.model.objects import Config, Secret, Service
from swarmpy.model.specs import FileSpec, compact_json, file_view, parse_spec
from swarmpy.plan.admission import service as services
from swarmpy.plan.canary.status import wants_canary
from swarmpy.plan.declaration import Admitted, Declaration, Permission
from swarmpy.state.changes import Change, Delete, Put
from swarmpy.state.cluster_state import ClusterState

MAX_SPEC_BYTES = 64 * 1024
"""Limit for the name and labels, which must fit in one Raft log entry together with the largest config."""
_NAME_PATTERN = re.compile(r"[a-zA-Z0-9](?:[a-zA-Z0-9_.-]{0,62}[a-zA-Z0-9])?\Z")


def create(_now: int, state: ClusterState, command: c.CreateFile) -> Admitted:
    """Store the first revision. Raises ClusterError."""
    kind = REGISTRY[command.kind]
    data = command.data
    if command.copy_of:
        if (original := state.table(kind).get(command.copy_of)) is None:
            raise NotFound(f"the {kind.name} to copy was removed meanwhile: try again")
        data = original.data
    name = _validate(kind, command.spec, data).name
    if state.named(kind, name) is not None or command.id in state.table(kind):
        raise AlreadyExists(f"{kind.name} {name} already exists")
    item = kind.type(id=command.id, name=name, spec=command.spec, data=data, revision=1)
    return [Put(item, f"{kind.name} create")], c.Result(id=item.id)


def update(_now: int, state: ClusterState, command: c.UpdateFile) -> Admitted:
    """Replace the labels; as in Swarm, any other change is rejected. Raises ClusterError."""
    kind, item = _find(state, command)
    spec = _validate(kind, command.spec, item.data)
    if spec.name != item.name or (command.data and not hmac.compare_digest(command.data, item.data)):
        raise InvalidArgument("only updates to Labels are allowed")
    if command.version != item.version:
        raise OutOfSequence
    labelled = replace(item, spec=compact_json({**parse_spec(item.spec), "Labels": spec.labels}))
    return [Put(labelled, f"{kind.name} update")], c.Result(id=item.id)


def revise(now: int, state: ClusterState, command: c.ReviseFile) -> Admitted:
    """Store a new revision and update the services that use it, atomically. Content equal to the current
    revision is not stored again, but services on older revisions are still updated. Raises ClusterError.
    """
    kind, existing = _find(state, command)
    revisions = state.revisions(kind, existing.name)
    current = revisions[-1]
    text = command.spec or current.spec
    spec = _validate(kind, text, command.data)
    if spec.name != current.name:
        raise InvalidArgument(f"{kind.name} {current.name} cannot be renamed to {spec.name}")
    changes: list[Change] = []
    if not hmac.compare_digest(command.data, current.data) or spec.templated != current.view.templated:
        current = kind.type(
            id=command.new_id,
            name=current.name,
            spec=text,
            data=command.data,
            revision=current.revision + 1,
            created_at=current.created_at,
        )
        changes.append(Put(current, f"{kind.name} update"))
    elif spec.labels != current.view.labels:
        changes.append(Put(replace(current, spec=text), f"{kind.name} update"))
    draft = state.with_changes(changes, at=now)
    old_ids = {revision.id for revision in revisions} - {current.id}
    retarget = partial(_retarget_spec, kind, old_ids, current.id)
    for service in state.services_using(kind, old_ids):
        if service.id not in command.skip:
            changes += _update_user(now, draft, service, retarget, is_secret=isinstance(current, Secret))
    return changes, c.Result(id=current.id)


def _update_user(
    now: int, state: ClusterState, service: Service, retarget: Callable[[str], str], *, is_secret: bool
) -> list[Change]:
    """Return the changes that point a service at a new revision of a secret or config.

    A new config is a new version, and may start a canary. A new secret reaches every task, because the old
    one may be revoked.
    """
    if is_secret and service.active_canary:
        updated, _ = services.update_both_versions(now, state, service, retarget, "a secret was updated")
        return [Put(updated, "service update")]
    is_latest = service.requested is service or bool(service.held and service.held.skip_canary)
    command = c.UpdateService(
        service=service.id,
        version=service.version,
        spec=retarget(service.requested.spec),
        skip_canary=is_secret and is_latest and wants_canary(service.requested.view),
    )
    return services.update(now, state, command)[0]


def remove(_now: int, state: ClusterState, command: c.RemoveFile) -> Admitted:
    """Delete all revisions, unless a service uses one. Raises ClusterError."""
    kind, item = _find(state, command)
    ids = [revision.id for revision in state.revisions(kind, item.name)]
    if names := sorted(entry.name for entry in state.services_using(kind, ids)):
        noun = "service" if len(names) == 1 else "services"
        raise InvalidArgument(
            f"{kind.name} '{item.name}' is in use by the following {noun}: {', '.join(names)}"
        )
    return [Delete(kind.name, key, f"{kind.name} remove") for key in ids], c.Result(id=item.id)


def _find(state: ClusterState, command: c.FileCommand) -> tuple[Kind[Any], Secret | Config]:
    kind = REGISTRY[command.kind]
    item = state.table(kind).get(command.id)
    if item is None:
        raise NotFound(f"{kind.name} {command.id} not found")
    return kind, item


def _validate(kind: Kind[Any], text: str, data: bytes) -> FileSpec:
    spec = file_view(text)
    if not spec.name:
        raise InvalidArgument("name must be provided")
    if not _NAME_PATTERN.match(spec.name):
        raise InvalidArgument(
            "invalid name, only 64 [a-zA-Z0-9-_.] characters allowed, and the start and end character must "
            "be [a-zA-Z0-9]"
        )
    if spec.driver is not None and spec.driver.name:
        raise Unimplemented("secret drivers are not supported: create the secret from a file instead")
    if spec.templating is not None and spec.templating.name not in ("", "golang"):
        raise InvalidArgument(f"unknown template driver {spec.templating.name!r}: the only one is golang")
    if not 0 < len(data) <= MAX_FILE_BYTES[kind.name]:
        raise InvalidArgument(
            f"{kind.name} data must be larger than 0 and less than {MAX_FILE_BYTES[kind.name] + 1} bytes"
        )
    if len(text.encode()) > MAX_SPEC_BYTES:
        raise InvalidArgument(
            f"the labels of a {kind.name} cannot exceed {MAX_SPEC_BYTES} bytes: use fewer labels"
        )
    return spec


def _retarget_spec(kind: Kind[Any], old_ids: set[str], new_id: str, text: str) -> str:
    spec = parse_spec(text)
    prefix = kind.name.title()
    for reference in spec["TaskTemplate"]["ContainerSpec"].get(f"{prefix}s", ()):
        if reference[f"{prefix}ID"] in old_ids:
            reference[f"{prefix}ID"] = new_id
    return compact_json(spec)


COMMANDS = (
    Declaration(c.CreateFile, create, Permission.NEW_FILE),
    Declaration(c.UpdateFile, update, Permission.OWN_FILE),
    Declaration(c.ReviseFile, revise, Permission.OWN_FILE),
    Declaration(c.RemoveFile, remove, Permission.OWN_FILE),
)
