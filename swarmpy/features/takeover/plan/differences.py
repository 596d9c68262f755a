"""Compares an old container with the task that is to take its place. No message has a variable's value."""

import hashlib
import posixpath
from collections.abc import Iterator, Mapping
from dataclasses import dataclass

from swarmpy.features.stacks.plan.deploy import Bind
from swarmpy.model import project_mounts, storage
from swarmpy.model.objects import OldContainer
from swarmpy.model.project_mounts import below
from swarmpy.model.specs import ContainerSpec, Mount
from swarmpy.model.streams.takeovers import Details, Found, FoundMount
from swarmpy.model.text import first_few
from swarmpy.plan.volumes.mounts import is_disposable, is_from_image

MAX_LISTED = 8


@dataclass(frozen=True, slots=True)
class Pair:
    """An old container, and its successor with the templates expanded."""

    found: Found
    old: OldContainer
    new: ContainerSpec
    is_job: bool = False

    @property
    def details(self) -> Details:
        """What is known of the old container."""
        return self.found.details[self.old.id]

    @property
    def mounts(self) -> dict[str, Mount]:
        """The successor's mounts by target."""
        return {posixpath.normpath(mount.target): mount for mount in self.new.mounts}


def holds_data(mount: FoundMount) -> bool:
    """Return whether the successor needs the same source. Any volume may be the only copy of its files."""
    if not mount.source.startswith("/"):
        return True
    as_spec = Mount(type="bind", source=mount.source, target=mount.target, read_only=not mount.is_writable)
    return as_spec.may_be_data


def variables(pair: Pair) -> Iterator[str]:
    """Yield the message about the variables that would differ, if any. A new image may change its own."""
    old = pair.details.env
    new = dict(entry.split("=", 1) for entry in pair.new.env if "=" in entry)
    names = {name for name, value in new.items() if old.get(name) != value}
    names.update(name for name in old.keys() - new.keys() if old[name] != pair.details.image_env.get(name))
    if names:
        yield (
            f"{first_few(sorted(names), MAX_LISTED)} would differ from container {pair.old.name}: give this "
            "command the variables that Compose had, as with --env-file. If the change is meant, run "
            "'docker compose up -d' first"
        )


def folders(pair: Pair) -> dict[str, str]:
    """Return by name, for the volumes that stand for a repository's paths, the folder that Compose mounts."""
    standing_in = project_mounts.from_labels(pair.new.labels).folders
    found = {}
    for target, mount in pair.mounts.items():
        around = [one for one in pair.details.mounts if one.target == target or below(target, one.target)]
        nearest = max(around, key=lambda one: len(one.target), default=None)
        if mount.source in standing_in and nearest is not None and nearest.source.startswith("/"):
            found[mount.source] = posixpath.normpath(f"{nearest.source}/{below(target, nearest.target)}")
    return found


def shared_mounts(pair: Pair) -> Iterator[FoundMount]:
    """Yield the old mounts with data that the successor has too."""
    bound = folders(pair)
    for old in filter(holds_data, pair.details.mounts):
        new = pair.mounts.get(old.target)
        if new is not None and _identity(new, bound) == (old.source, old.subpath):
            yield old


def _identity(mount: Mount, bound: Mapping[str, str]) -> tuple[str, str]:
    source = posixpath.normpath(mount.source) if mount.type == "bind" else mount.source
    return bound.get(source, source), mount.volume_options.subpath if mount.volume_options else ""


def mounts(pair: Pair, binds: Mapping[str, Bind]) -> Iterator[str]:
    """Yield a message for each path at which the successor would find other data."""
    shared = set(shared_mounts(pair))
    project = project_mounts.from_labels(pair.new.labels)
    delivered = {*project.bundles, *(posixpath.normpath(one.path) for one in pair.new.files)}
    for target in project.databases:
        yield (
            f"the database {target} is mounted as a single file, which a followed stack cannot share with "
            "Compose: mount a folder that has it, and run 'docker compose up -d' first"
        )
    for old in filter(holds_data, pair.details.mounts):
        new = pair.mounts.get(old.target)
        is_dropped = storage.is_anonymous(old.source) and (pair.is_job or bool(new and is_disposable(new)))
        if old in shared or is_dropped or old.target in project.databases:
            continue
        if old.target in delivered and old.source.startswith("/"):
            yield from _uncommitted(pair, old, binds)
        else:
            yield _other_source(pair, old, new)
    known = {one.target for one in pair.details.mounts}
    for target, mount in pair.mounts.items():
        is_data = mount.may_be_data if mount.type == "bind" else mount.may_store_data and bool(mount.source)
        is_added = is_from_image(mount) or mount.source in folders(pair) or project.databases
        if is_data and target not in known and not is_added:
            yield (
                f"it would mount {_named(mount.source)} at {target}, where container {pair.old.name} has no "
                "mount: move the files that it has there, and run 'docker compose up -d' first"
            )


def _named(source: str) -> str:
    if source.startswith("/"):
        return source
    return "an anonymous volume" if storage.is_anonymous(source) or not source else f"volume {source}"


def _other_source(pair: Pair, old: FoundMount, new: Mount | None) -> str:
    instead = "nothing" if new is None or new.type == "tmpfs" else _named(new.source)
    if instead == _named(old.source):
        instead = "another part of it" if new and new.source == old.source else "a new one"
    cure = "mount the same source there"
    if below(old.source, pair.found.project.directory):
        cure += f", as by running this command in {pair.found.project.directory} on that node"
    elif storage.is_anonymous(old.source):
        cure = f"declare the external volume {old.source}, and mount it there"
    return (
        f"container {pair.old.name} has {_named(old.source)} at {old.target}, and the service would have "
        f"{instead}: {cure}"
    )


def _uncommitted(pair: Pair, old: FoundMount, binds: Mapping[str, Bind]) -> Iterator[str]:
    """A writable source whose content comes with the release must have nothing else."""
    path = posixpath.relpath(old.source, pair.found.project.directory or "/")
    bind = next((one for one in binds.values() if one.project_path == path), Bind())
    sent = {entry.path: entry.data for entry in bind.entries} or {"": bind.data}
    digests = {name: hashlib.sha256(data).hexdigest() for name, data in sent.items()}
    present = pair.found.contents.get(old.source)
    other = [name for name, digest in (present or {}).items() if digests.get(name) != digest]
    if present is None or other:
        what = posixpath.normpath(f"{old.source}/{min(other)}") if other else f"what {old.source} has"
        yield (
            f"{old.target} would be a read-only copy of the committed files, without {what}, which container "
            f"{pair.old.name} may have written: commit that, have git ignore every new file in a folder with "
            "data, or add :ro and run 'docker compose up -d' first"
        )
