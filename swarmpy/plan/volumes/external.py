"""The volumes that a stack declares `external`. A new mount of one that no node has is refused."""

import difflib
from collections.abc import Collection, Iterable, Iterator

from swarmpy.model.errors import FailedPrecondition
from swarmpy.model.labels import NAMESPACE_LABEL
from swarmpy.model.specs import Mount, ServiceSpec
from swarmpy.model.storage import is_anonymous
from swarmpy.plan.volumes.mounts import is_plain, requested_volume
from swarmpy.state.cluster_state import ClusterState

MAX_LISTED = 10


def _volume_mounts(spec: ServiceSpec) -> Iterator[Mount]:
    mounts = spec.task_template.container.mounts
    return (mount for mount in mounts if mount.type in ("", "volume") and mount.source)


def unrecorded_names(state: ClusterState, spec: ServiceSpec) -> set[str]:
    """Return the spec's external volumes of which the cluster has no record, so that nodes must be asked.

    Stack tools give their mounts empty `VolumeOptions`. A mount from `--mount-add` has none.
    """
    if NAMESPACE_LABEL not in spec.labels:
        return set()
    volumes = (requested_volume(mount) for mount in _volume_mounts(spec) if mount.volume_options is not None)
    names = {item.name for item in volumes if is_plain(item) and not item.in_stack}
    return {name for name in names if "{{" not in name and not state.volumes_named(name)}


def expected_names(state: ClusterState, specs: Iterable[ServiceSpec]) -> set[str]:
    """Return the volume names that cannot be typing errors, because a deployed service mounts them or `specs`
    define them.
    """
    deployed = (one.view for service in state.services for one in (service, service.requested))
    names = {mount.source for spec in deployed for mount in _volume_mounts(spec)}
    mounts = (mount for spec in specs for mount in _volume_mounts(spec))
    return names | {mount.source for mount in mounts if requested_volume(mount).in_stack}


def refusal(name: str, existing: Collection[str], problems: Collection[str]) -> FailedPrecondition:
    """Return the error for a new mount of `name`. `problems` say why some nodes did not answer."""
    named = sorted(other for other in existing if not is_anonymous(other))
    closest = difflib.get_close_matches(name, named, MAX_LISTED, cutoff=0)
    rest = f" and {len(named) - len(closest)} more" if len(named) > len(closest) else ""
    others = f"existing volumes: {', '.join(closest)}{rest}" if closest else "there are no other volumes"
    doubt = f" that answered ({min(problems)})" if problems else ""
    return FailedPrecondition(
        f"external volume {name} exists on no node{doubt}; {others}. Correct its name, or create it: "
        f"empty with 'docker volume create {name}' on the one node that should keep it, or from an "
        f"archive with 'swarmpy volume import {name} FILE'"
    )
