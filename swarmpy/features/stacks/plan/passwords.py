"""The risk that a database keeps its old password, because its image reads the variable only to create it."""

import hashlib
import posixpath
from collections.abc import Iterator

from msgspec.structs import replace

from swarmpy.features.stacks.plan.deploy.databases import data_sources
from swarmpy.model import commands as c
from swarmpy.model.databases import DATA_DIRECTORIES, INITIAL_VARIABLES
from swarmpy.model.errors import NotFound
from swarmpy.model.kinds import REGISTRY
from swarmpy.model.objects import InitialPasswords, Service
from swarmpy.plan.declaration import Admitted, Declaration, Permission
from swarmpy.plan.problem_types import Facts, Problem
from swarmpy.plan.problems.risks import of_service
from swarmpy.state.changes import Put
from swarmpy.state.cluster_state import ClusterState

_VARIABLES = frozenset(name for name in INITIAL_VARIABLES if name.endswith("PASSWORD"))


def _digests(state: ClusterState, service: Service) -> dict[str, str]:
    """Return a hash of each password. It stays the same if the value moves into a secret."""
    container = service.requested.view.task_template.container
    files = {posixpath.normpath(file.path): file for file in container.files}
    found = {}
    for entry in container.env:
        name, _, value = entry.partition("=")
        if not value or name.removesuffix("_FILE") not in _VARIABLES:
            continue
        data = value.encode()
        file = files.get(value) if name.endswith("_FILE") else None
        if file and (stored := state.table(REGISTRY[file.kind]).get(file.id)):
            data = stored.data.rstrip(b"\n")
        found[name.removesuffix("_FILE")] = hashlib.sha256(service.id.encode() + data).hexdigest()
    return found


def _sources(state: ClusterState, service: Service) -> set[str]:
    """Return the volumes and bind sources of the service's database, or else its image's volumes."""
    return data_sources(service.requested.view.task_template.container) or {
        volume.name
        for volume in state.volumes
        if volume.kept_for and volume.kept_for.service == service.name
        if volume.kept_for.path.startswith(DATA_DIRECTORIES)
    }


def remember(now: int, state: ClusterState, _command: c.AnyCommand, admitted: Admitted) -> Admitted:
    """Record the passwords that a database had, when a command changes them and keeps its data."""
    changes, result = admitted
    amended = list(changes)
    for index, change in enumerate(changes):
        if not (isinstance(change, Put) and isinstance(change.item, Service)):
            continue
        new = change.item
        old = state.services.get(new.id)
        if old is None or old.requested.spec == new.requested.spec:
            continue
        before = _digests(state, old)
        if not before or before == _digests(state.with_changes(changes, at=now), new):
            continue
        if sources := _sources(state, old):
            known = old.initial_passwords
            if known and sources.intersection(known.sources):
                before |= known.digests
            record = InitialPasswords(sources=tuple(sorted(sources)), digests=before)
            amended[index] = Put(replace(new, initial_passwords=record), change.cause)
    return amended, result


def unconfirmed(state: ClusterState, service: Service) -> list[str]:
    """Return the password variables whose value differs from the one that the database was created with."""
    known = service.initial_passwords
    if known is None:
        return []
    digests = _digests(state, service)
    names = sorted(name for name, digest in known.digests.items() if digests.get(name, digest) != digest)
    return names if names and _sources(state, service).intersection(known.sources) else []


def risks(facts: Facts) -> Iterator[Problem]:
    """Yield a risk for each service with a changed password that nobody has confirmed."""
    for service in facts.state.services:
        if names := ", ".join(unconfirmed(facts.state, service)):
            yield of_service(
                "database-password",
                service,
                "The old password may still be valid",
                f"{names} was changed, but the image reads it only to create a database",
                f"set the new {names} in the database itself, as with ALTER USER, and then run "
                f"'swarmpy service confirm-password {service.name}'; or restore the old value",
            )


def _confirm(_now: int, state: ClusterState, command: c.ConfirmPassword) -> Admitted:
    service = state.services.get(command.service)
    if service is None:
        raise NotFound(f"service {command.service} not found")
    if not unconfirmed(state, service):
        warning = f"service {service.name} has no changed password to confirm"
        return [], c.Result(id=service.id, warnings=(warning,))
    return [Put(replace(service, initial_passwords=None), "password confirmed")], c.Result(id=service.id)


COMMANDS = (
    Declaration(c.ConfirmPassword, _confirm, Permission.OWN_SERVICE, audit="database password confirmed"),
)
