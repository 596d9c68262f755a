"""The state of a node's disks as the cluster state records it. Figures stay on the node."""

import msgspec

FILLING, FULL = "filling", "full"
SPACE, INODES = "space", "inodes"
MAX_PATH_LENGTH = 200


class DiskPressure(msgspec.Struct, frozen=True, gc=False):
    """The directory of a node that is worst off: `FILLING` or `FULL`, and short of `SPACE` or `INODES`."""

    level: str
    path: str = ""
    resource: str = SPACE

    @property
    def is_full(self) -> bool:
        """Whether the node should get no tasks that can run elsewhere."""
        return self.level == FULL

    @property
    def text(self) -> str:
        """The state as a phrase."""
        if self.resource == INODES:
            return f"{self.path} {'has almost no' if self.is_full else 'is running out of'} inodes"
        return f"{self.path} is {'nearly full' if self.is_full else 'filling up'}"

    def sanitized(self) -> DiskPressure:
        """Return a node's report with known values and a path of bounded length."""
        path = "".join(filter(str.isprintable, self.path[:MAX_PATH_LENGTH]))
        return DiskPressure(
            FULL if self.is_full else FILLING, path, INODES if self.resource == INODES else SPACE
        )
