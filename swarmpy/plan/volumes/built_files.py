"""Which named volumes follow the files of a built image. adapters/volumes/shipped.py updates them."""

import posixpath

from swarmpy.model import storage
from swarmpy.model.images import pushed_id
from swarmpy.model.specs import ContainerSpec, Mount, VolumeOptions
from swarmpy.plan.volumes.mounts import is_from_image, is_plain, lender_of, requested_volume


def followed_mounts(container: ContainerSpec) -> dict[str, str]:
    """Return the names of such volumes by path. One that is mounted twice follows at its first path."""
    if not pushed_id(container):
        return {}
    paths: dict[str, str] = {}
    for mount in filter(_may_follow, container.mounts):
        paths.setdefault(mount.source, posixpath.normpath(mount.target))
    return {path: name for name, path in paths.items()}


def _may_follow(mount: Mount) -> bool:
    """A task that may only read a volume must not change it through its image."""
    if mount.type not in ("", "volume") or not mount.source or mount.read_only:
        return False
    options = mount.volume_options or VolumeOptions()
    if options.no_copy or options.subpath or is_from_image(mount) or lender_of(mount):
        return False
    return is_plain(requested_volume(mount)) and not storage.is_data_directory(mount.target)
