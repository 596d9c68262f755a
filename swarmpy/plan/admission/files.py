"""Admission of commands on secrets and configs, which differ only in their size limit."""

from __future__ import annotations

import hmac
import re
from typing import Any

from msgspec.structs import replace

from swarmpy.model import commands as c
from swarmpy.model.errors import AlreadyExists, InvalidArgument, NotFound, OutOfSequence, Unimplemented
from swarmpy.model.kinds import REGISTRY, Kind
from swarmpy.model.limits import MAX_FILE
from swarmpy.model.objects import Config, Secret, Service
from swarmpy.model.specs import FileSpec, compact, file_view, parsed
from swarmpy.plan.admission import service as services
from swarmpy.state.changes import Change, Delete, Put
from swarmpy.state.snapshot import Snapshot

Admitted = tuple[list[Change], c.Result]

MAX_SPEC = 64 * 1024
"""Bytes of a name and labels: with the largest config they must fit one entry of the Raft log."""
_NAME = re.compile(r"[a-zA-Z0-9](?:[a-zA-Z0-9_.-]{0,62}[a-zA-Z0-9])?\Z")


def create(_now: int, world: Snapshot, command: c.CreateFile) -> Admitted:
    """Store the first revision. Raises Refusal."""
    kind = REGISTRY[command.kind]
    name = _checked(kind, command.spec, command.data).name
    if world.named(kind, name) is not None or command.id in world.table(kind):
        raise AlreadyExists(f"{kind.name} {name} already exists")
    item = kind.type(id=command.id, name=name, spec=command.spec, data=command.data, revision=1)
    return [Put(item, f"{kind.name} create")], c.Result(id=item.id)


def update(_now: int, world: Snapshot, command: c.UpdateFile) -> Admitted:
    """Replace the labels; as in Swarm, any other change is refused. Raises Refusal."""
    kind, item = _find(world, command)
    spec = _checked(kind, command.spec, item.data)
    if spec.name != item.name or (command.data and not hmac.compare_digest(command.data, item.data)):
        raise InvalidArgument("only updates to Labels are allowed")
    if command.version != item.version:
        raise OutOfSequence
    labelled = replace(item, spec=compact({**parsed(item.spec), "Labels": spec.labels}))
    return [Put(labelled, f"{kind.name} update")], c.Result(id=item.id)


def revise(now: int, world: Snapshot, command: c.ReviseFile) -> Admitted:
    """Store new content and move the services to it, in one step. Content equal to the current revision is
    not stored again, but services on older revisions still move. Raises Refusal."""
    kind, named = _find(world, command)
    revisions = world.revisions(kind, named.name)
    current = revisions[-1]
    text = command.spec or current.spec
    spec = _checked(kind, text, command.data)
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
    draft = world.evolve(changes, at=now)
    old = {one.id for one in revisions} - {current.id}
    for service in world.users(kind, old):
        if service.id not in command.skip:
            spec_text = _retargeted(service, kind, old, current.id)
            moved = c.UpdateService(service=service.id, version=service.version, spec=spec_text)
            changes += services.update(now, draft, moved)[0]
    return changes, c.Result(id=current.id)


def remove(_now: int, world: Snapshot, command: c.RemoveFile) -> Admitted:
    """Delete all revisions, unless a service uses one. Raises Refusal."""
    kind, item = _find(world, command)
    ids = [one.id for one in world.revisions(kind, item.name)]
    if names := sorted(one.name for one in world.users(kind, ids)):
        noun = "service" if len(names) == 1 else "services"
        raise InvalidArgument(
            f"{kind.name} '{item.name}' is in use by the following {noun}: {', '.join(names)}"
        )
    return [Delete(kind.name, key, f"{kind.name} remove") for key in ids], c.Result(id=item.id)


def _find(world: Snapshot, command: c.FileCommand) -> tuple[Kind[Any], Secret | Config]:
    kind = REGISTRY[command.kind]
    item = world.table(kind).get(command.id)
    if item is None:
        raise NotFound(f"{kind.name} {command.id} not found")
    return kind, item


def _checked(kind: Kind[Any], text: str, data: bytes) -> FileSpec:
    spec = file_view(text)
    if not spec.name:
        raise InvalidArgument("name must be provided")
    if not _NAME.match(spec.name):
        raise InvalidArgument(
            "invalid name, only 64 [a-zA-Z0-9-_.] characters allowed, and the start and end character must "
            "be [a-zA-Z0-9]"
        )
    if spec.driver is not None and spec.driver.name:
        raise Unimplemented("secret drivers are not supported: create the secret from a file instead")
    if spec.templating is not None and spec.templating.name not in ("", "golang"):
        raise InvalidArgument(f"unknown template driver {spec.templating.name!r}: the only one is golang")
    if not 0 < len(data) <= MAX_FILE[kind.name]:
        raise InvalidArgument(
            f"{kind.name} data must be larger than 0 and less than {MAX_FILE[kind.name] + 1} bytes"
        )
    if len(text.encode()) > MAX_SPEC:
        raise InvalidArgument(f"the labels of a {kind.name} can have {MAX_SPEC} bytes at most: use fewer")
    return spec


def _retargeted(service: Service, kind: Kind[Any], old: set[str], new: str) -> str:
    spec, word = parsed(service.spec), kind.name.title()
    for reference in spec["TaskTemplate"]["ContainerSpec"][f"{word}s"]:
        if reference[f"{word}ID"] in old:
            reference[f"{word}ID"] = new
    return compact(spec)
