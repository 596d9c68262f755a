"""Finds the volumes that may hide what a new build has changed, and words the warning.

The Engine copies an image's files only into an empty volume. The node updates most volumes after that
(plan/volumes/built_files.py). These are the others, such as those on a share or with a read-only mount.
"""

import posixpath
from collections.abc import Iterator, Sequence
from dataclasses import dataclass

from msgspec.structs import replace

from swarmpy.features.stacks.plan.deploy.model import Step
from swarmpy.model import project_mounts
from swarmpy.model.commands import UpdateService
from swarmpy.model.images import pushed_id
from swarmpy.model.objects import Image, Service
from swarmpy.model.project_mounts import below
from swarmpy.model.specs import ContainerSpec
from swarmpy.plan.orchestrator.slots import new_task
from swarmpy.plan.volumes import replicas
from swarmpy.plan.volumes.affinity import sharers
from swarmpy.plan.volumes.built_files import followed_mounts
from swarmpy.plan.volumes.mounts import is_from_image, is_plain, task_mounts
from swarmpy.state.cluster_state import ClusterState


@dataclass(frozen=True, slots=True)
class Rebuild:
    """A service's change from one pushed image to another."""

    old: Image
    new: Image
    container: ContainerSpec
    volumes: dict[str, str]
    """By path in the container, the existing volumes that got an image's files when they were new."""


def rebuild_of(state: ClusterState, step: Step) -> Rebuild | None:
    """Return what to compare for a step, or None if no volume can hide anything."""
    current = state.services.get(step.id)
    if current is None or not isinstance(step.command, UpdateService):
        return None
    wanted = Service(id=current.id, name=current.name, spec=step.command.spec)
    old, new = (_image(state, service) for service in (current, wanted))
    if old is None or new is None or old.id == new.id:
        return None
    task = new_task(state.at, state, wanted, 1, origin="stack")
    followed = followed_mounts(replace(task.view.container, mounts=task_mounts(state, task, "", wanted)))
    volumes = {}
    for mount in task_mounts(state, task, "", wanted):
        hides_on_purpose = mount.volume_options is not None and mount.volume_options.no_copy
        copies = state.volumes_named(mount.source)
        is_on_disk = all(map(is_plain, copies)) and not replicas.active(state, mount.source)
        follows = is_from_image(mount) or (is_on_disk and mount.source in followed.values())
        if copies and not (hides_on_purpose or follows):
            volumes[posixpath.normpath(mount.target)] = mount.source
    return Rebuild(old, new, task.view.container, volumes) if volumes else None


def _image(state: ClusterState, service: Service) -> Image | None:
    image = state.images.get(pushed_id(service.view.task_template.container))
    if image is not None and image.variants:
        return state.images.get(min(image.variants, key=lambda variant: variant.platform).id)
    return image


def warnings(state: ClusterState, rebuild: Rebuild, changed: Sequence[str]) -> Iterator[str]:
    """Yield a warning for each volume that is the innermost mount over one of the `changed` files."""
    container = rebuild.container
    bundles = project_mounts.from_labels(container.labels).bundles
    targets = {posixpath.normpath(mount.target) for mount in container.mounts}
    targets.update(bundles, (file.path for file in container.files))
    for target, volume in sorted(rebuild.volumes.items()):
        inner = tuple(f"{other}/" for other in targets if below(other, target))
        hidden = [path for path in changed if below(path, target) and not f"{path}/".startswith(inner)]
        if not hidden:
            continue
        files = repr(below(hidden[0], target)[:100])
        if len(hidden) > 1:
            files += f" and {len(hidden) - 1:,} more"
        fix = "Remove that mount, or mount only the folders that tasks write to"
        if len({service.id for service, _ in sharers(state.services).get(volume, ())}) > 1:
            fix = "As services share it, build the files into another folder, and copy them at each start"
        elif outer := next((path for path in bundles if below(target, path)), ""):
            fix = f"Remove the mounts at {target} and {outer}, so that tasks run what the image has"
        yield (
            f"volume {volume} hides what this build changed in {target} ({files}), because it got an "
            f"image's files only when it was empty. {fix}"
        )
