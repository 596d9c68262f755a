"""The settings that an older Engine drops without an error, although a task cannot do without them.

tests/plan/test_engine_fields.py has the decision for each field that is newer than Engine 20.10.
"""

from typing import NamedTuple

from swarmpy.model.specs import ContainerSpec


class Need(NamedTuple):
    """A setting, and the first major version of the Engine that has it."""

    version: int
    setting: str

    def __str__(self) -> str:
        return f"{self.setting} needs Docker Engine {self.version} or later"


def needed(container: ContainerSpec) -> Need | None:
    """Return the container's setting that needs the newest Engine, if any."""
    needs = []
    for mount in container.mounts:
        if mount.volume_options and mount.volume_options.subpath.strip("./"):
            needs.append(Need(26, f"the subpath of the volume at {mount.target}"))
        if mount.bind_options and mount.bind_options.read_only_force_recursive:
            needs.append(Need(25, f"the recursive read-only mount at {mount.target}"))
    return max(needs, default=None)


def is_older(engine_version: str, major: int) -> bool:
    """Return whether an Engine is known to be older. A development build has no number."""
    number = engine_version.partition(".")[0]
    return number.isdecimal() and int(number) < major
