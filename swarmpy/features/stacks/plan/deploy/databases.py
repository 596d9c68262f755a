"""Warnings about databases: an open port, restarts, a major version, and changes that their data ignores."""

import posixpath
from collections.abc import Iterator

from swarmpy.features.stacks.plan.deploy.model import Step
from swarmpy.model import databases
from swarmpy.model.images import canonical_name, repository_of
from swarmpy.model.specs import ContainerSpec, ServiceSpec

_VARIABLE = "TaskTemplate.ContainerSpec.Env["


def warnings(old: ServiceSpec | None, new: ServiceSpec) -> Iterator[str]:
    """Yield the warnings for a service that is created, or changed from `old`.

    They show no variable's value.
    """
    container = new.task_template.container
    for port in new.ports:
        database = databases.listening_on(port.target_port, repository_of(container.image))
        if database and not port.host_ip and (old is None or port not in old.ports):
            yield (
                f"publishing port {port.target_port} opens {database} to anyone who can reach a node: "
                "remove it from `ports` unless you mean that. Services reach each other by name"
            )
    if old is not None:
        yield from _major_version(old.task_template.container, container)
    if old is None or not data_sources(container) & data_sources(old.task_template.container):
        return
    before = _initial_settings(old.task_template.container)
    if changed := [name for name, value in _initial_settings(container).items() if before.get(name) != value]:
        text = (
            f"the change of {', '.join(changed)} has no effect on its existing database, because the image "
            "reads that only to create one: make the same change in the database itself"
        )
        if any("PASSWORD" in name for name in changed):
            text += f", and then run 'swarmpy service confirm-password {new.name}'"
        yield text


def _major_version(old: ContainerSpec, new: ContainerSpec) -> Iterator[str]:
    """Warn of a change of a database's major version, unless the new version gets other volumes.

    New volumes are what the documented upgrade recipe uses.
    """
    change = databases.major_change(canonical_name(old.image), canonical_name(new.image))
    before, after = ({one.source for one in spec.mounts if one.may_store_data} for spec in (old, new))
    if change is None or (before and after and before.isdisjoint(after)):
        return
    text = f"{change.product} changes from major version {change.old} to {change.new}"
    if change.product == "PostgreSQL":
        yield (
            f"{text}, which cannot open the old files: instead add a second service with version "
            f"{change.new} and a new volume, stop the writers, copy the data with pg_dump and psql, and then "
            "point the clients at it"
        )
    else:
        yield (
            f"{text}, which may refuse the files or convert them for good: check that {change.product} "
            "supports this step. If not, add a second service with a new volume, and copy a dump into it"
        )


def restart_notes(spec: ServiceSpec, step: Step) -> Iterator[str]:
    """Yield a note on the variables whose change restarts a database, with advice to give it only its own."""
    container = spec.task_template.container
    product = databases.of_image(repository_of(container.image))
    paths = [item.path for item in step.differences if item.path.startswith(_VARIABLE)]
    names = [path.removeprefix(_VARIABLE).removesuffix("]") for path in paths]
    if spec.is_job or not (step.restarts and names and (product or data_sources(container))):
        return
    yield (
        f"{product or 'the database'} restarts for the change of {', '.join(names)}, and its clients fail "
        "meanwhile. To avoid that, give it only the variables that it reads, in `environment` or in an "
        "`env_file` of its own"
    )


def data_sources(container: ContainerSpec) -> set[str]:
    """Return the sources of the mounts that hold a database's files.

    A client has no such mounts, even if it has the same variables as the database.
    """
    directories = list(databases.DATA_DIRECTORIES)
    directories += (entry.removeprefix("PGDATA=") for entry in container.env if entry.startswith("PGDATA="))
    return {
        mount.source
        for mount in container.mounts
        if mount.type != "tmpfs" and any(holds_data(mount.target, path) for path in directories)
    }


def holds_data(target: str, directory: str) -> bool:
    """Return whether a mount at `target` holds data of the database's `directory`.

    A custom PGDATA is often a subfolder of the mount.
    """
    is_custom = directory not in databases.DATA_DIRECTORIES
    return target.startswith(directory) or (is_custom and directory.startswith(target))


def _initial_settings(container: ContainerSpec) -> dict[str, str]:
    """Return the variables and scripts that a database image reads only when it creates the database.

    The value of a secret or config is the ID of its revision.
    """
    files = {posixpath.normpath(file.path): file.id for file in container.files}
    found = {path: key for path, key in files.items() if path.startswith(databases.INITIAL_SCRIPTS)}
    for entry in container.env:
        name, _, value = entry.partition("=")
        if name.removesuffix("_FILE") in databases.INITIAL_VARIABLES:
            found[name] = files.get(value, value)
    return found
