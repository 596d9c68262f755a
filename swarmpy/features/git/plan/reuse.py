"""Finds an existing image that was built from the same inputs, so that the build can be skipped.

A second build would give a different image, which would restart the services that use it.
"""

import hashlib
import re
from collections.abc import Sequence, Set
from typing import NamedTuple

import msgspec

from swarmpy.features.git.plan.builds import Job
from swarmpy.model.images import pushed_id
from swarmpy.model.lifecycle import TaskState
from swarmpy.model.objects import Image
from swarmpy.model.streams.builds import Base
from swarmpy.plan import images
from swarmpy.plan.access.ownership import Owner
from swarmpy.plan.releases import history
from swarmpy.state.cluster_state import ClusterState

_ALWAYS_READ = ("HTTP_PROXY", "HTTPS_PROXY", "FTP_PROXY", "NO_PROXY", "ALL_PROXY", "SOURCE_DATE_EPOCH")
"""The build arguments that take effect without an ARG."""


class Inputs(NamedTuple):
    """The two hashes of a build's inputs, as stored in `Image.built_from`.

    `pulled` covers the base images from registries. It is "" if the digest of any of them is unknown.
    """

    own: str
    pulled: str


def inputs(job: Job, bases: Sequence[Base], digests: Sequence[str]) -> Inputs:
    """Hash the inputs of a build. `digests` are those of the base images that come from registries.

    The node and the builder are not inputs. The hashes are stored, so any change in how they are computed
    makes the next commit rebuild and replace every image.
    """
    section = job.section
    text = "\n".join([*job.dockerfile.preamble, *job.dockerfile.body])
    words = set(re.findall(r"""[^\s="']+""", text))
    own = [
        job.user.stacks[0],
        section.names[0],
        job.architecture,
        text,
        [section.files[stage] for stage in job.dockerfile.stages],
        [base.image.id if base.image else base.reference for base in bases],
        {
            key: value
            for key, value in section.arguments.items()
            if key in words or key.upper() in _ALWAYS_READ
        },
        section.labels,
        section.secrets,
        section.extra_hosts,
        section.offline,
    ]
    return Inputs(_hash(own), _hash(digests) if all(digests) else "")


def unchanged(state: ClusterState, job: Job, wanted: Inputs, stored: Set[str]) -> Image | None:
    """Return an existing image with the `wanted` inputs, preferably the deployed one, or None.

    While a registry is down, the base images' digests are unknown, and only the deployed image qualifies. An
    image whose blobs are not all in `stored` qualifies only while a task runs it, because it may otherwise be
    lost.
    """
    if job.section.no_cache:
        return None
    services = Owner(state, job.user.stacks[0]).own_services
    deployed = {pushed_id(service.view.task_template.container) for service in services}
    running = {
        pushed_id(task.view.container) for task in state.tasks if task.status.state is TaskState.RUNNING
    }

    def is_usable(image: Image) -> bool:
        if image.id not in running and not is_stored(image, stored):
            return False
        return image.built_from[wanted.own] == wanted.pulled if wanted.pulled else image.id in deployed

    found = [image for image in state.images if wanted.own in image.built_from and is_usable(image)]
    return max(found, key=lambda image: (image.id in deployed, image.created_at), default=None)


def is_stored(image: Image, stored: Set[str]) -> bool:
    """Return whether all of an image's blobs are among the digests `stored`."""
    return all(blob.digest in stored for blob in image.blobs)


def is_only_in_classic_cache(state: ClusterState, job: Job) -> bool:
    """Return whether a commit built the current image from inputs that are unknown.

    Only the cache of the classic builder can then give the same image again.
    """
    current = images.find(state, job.section.names[0])
    if current is None or current.built_from or job.dockerfile.need or job.section.no_cache:
        return False
    return any(release.commit for release in history.releases_of(state, job.user.stacks[0]))


def _hash(value: object) -> str:
    return hashlib.sha256(msgspec.json.encode(value, order="sorted")).hexdigest()
