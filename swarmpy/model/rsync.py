"""The rsync that incremental copies of volumes need, for the agent and for `swarmpy doctor`."""

import re

REQUIREMENT = "rsync 3.2.4 or later"
"""Earlier versions cannot always set file modes without /proc, which a confined process lacks."""


def is_suitable(version_output: str) -> bool:
    """Return whether the output of `rsync --version` is that of a recent build with ACLs and xattrs."""
    found = re.match(r"rsync +version v?(\d+)\.(\d+)\.(\d+)", version_output)
    recent = found is not None and tuple(map(int, found.groups())) >= (3, 2, 4)
    return recent and not re.search(r"\bno (ACLs|xattrs|inplace)", version_output)
