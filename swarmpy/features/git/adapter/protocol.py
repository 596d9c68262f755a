"""What the daemon and its sandbox exchange for a commit.

The daemon sends a `Request` and gets a `Reply`. It may then send the index of a section, and
gets its context in frames, the last of which is empty.
"""

import msgspec

from swarmpy.features.git.plan.remotes import Listing
from swarmpy.features.git.port import LfsObject, LoadOptions, Project
from swarmpy.model.objects import GitRepository


class Request(msgspec.Struct, frozen=True):
    """Asks for a commit."""

    repository: GitRepository
    commit: str
    options: LoadOptions
    lfs_files: dict[str, LfsObject] = {}
    """The `Project.lfs_files` of an earlier request."""


class Reply(msgspec.Struct, frozen=True):
    """The sandbox's answer. If there is no `project`, a failed fetch has its error in `listing`."""

    listing: Listing = Listing()
    project: Project | None = None
