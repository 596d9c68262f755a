"""Stores the choice `scratch` for each mount that 0.9.0 treated as scratch because of its name.

Services with such mounts thus keep failing over as before. But the names were only guesses, and some of these
mounts hold data. Once they are stored as choices, their owners can see them and remove them.
"""

import posixpath
import re
from collections.abc import Iterator

from swarmpy.model import databases, storage
from swarmpy.model.choices import SCRATCH
from swarmpy.model.images import repository_of
from swarmpy.model.objects import Service
from swarmpy.model.specs import ContainerSpec
from swarmpy.plan.admission.choices import packed
from swarmpy.plan.lookup.choices import Choice, unpacked
from swarmpy.plan.volumes import kept, scratch
from swarmpy.state.changes import Put
from swarmpy.state.cluster_state import ClusterState

_LOG_NAME = re.compile(r"[/_.]logs?$")


def of_services(state: ClusterState) -> Iterator[Put]:
    """Add the choices that replicated services lack.

    Other services need none: a job never waits for its data, and a global task never moves.
    """
    for service in state.services:
        if service.view.mode.api_name != "replicated":
            continue
        container = service.view.task_template.container
        paths = (*_cache_volumes(state, service), *_log_folders(state, container), *_system_paths(container))
        key = f"service/{service.name}"
        stored = set(unpacked(state.choices.get(key)))
        if added := {Choice(SCRATCH, service.name, posixpath.normpath(path)) for path in paths} - stored:
            yield Put(packed(key, stored | added), "earlier default kept")


def _cache_volumes(state: ClusterState, service: Service) -> set[str]:
    """Return the paths of the volumes that the service's image declares, if the image is Redis or Valkey.

    The result is empty if the service is configured to persist its data. Paths that it mounts are left out.
    """
    container = service.view.task_template.container
    if not databases.is_plain_cache(repository_of(container.image), container.settings):
        return set()
    paths = {one.kept_for.path for one in kept.kept_by_service(state).get(service.name, ()) if one.kept_for}
    if not kept.runs_one_task(service):  # the image's volumes of such a service are not on record
        paths.add("/data")
    return paths - {posixpath.normpath(mount.target) for mount in container.mounts}


def _log_folders(state: ClusterState, container: ContainerSpec) -> Iterator[str]:
    """Yield the target of each mount whose source and target both end in `log` or `logs`."""
    for mount in container.mounts:
        source, target = posixpath.normpath(mount.source), posixpath.normpath(mount.target)
        is_named = _LOG_NAME.search(source) and _LOG_NAME.search(target)
        is_own = scratch.may_hold_logs(container, mount) and not scratch.is_shared(state, mount.source)
        if is_named and is_own and not f"{target}/".startswith("/var/log/"):
            yield target


def _system_paths(container: ContainerSpec) -> Iterator[str]:
    """Yield the targets of the bind mounts whose source lies in a system tree, such as /usr/share.

    Everything in those trees used to count as the system's files, and not as data.
    """
    for mount in container.mounts:
        if mount.type == "bind" and mount.may_be_data and storage.is_beside_system(mount.source):
            yield mount.target
