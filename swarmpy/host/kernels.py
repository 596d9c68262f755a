"""Whether the kernel of the next boot has DRBD, and which packages bring a kernel's modules."""

import re

NEWEST_WITHOUT_DRBD = r"""
release=$(ls /boot 2>/dev/null | sed -n '/\.\(old\|bak\|dpkg-.*\)$/d; s/^vmlinu[xz]-\([0-9]\)/\1/p' |
    sort -V | tail -n 1)
modules=/lib/modules/$release
grep -qs '/drbd\.ko' "$modules/modules.dep" "$modules/modules.builtin" || echo "$release"
"""
"""Prints the release of the newest installed kernel, which boots by default, if that has no DRBD.

It is a shell script because `node reboot` runs it on machines with any version of swarmpy.
"""
_UBUNTU = re.compile(r"[0-9.]+-[0-9]+-(generic|aws|azure|gcp|gke|ibm|raspi)")


def modules_fix(release: str) -> str:
    """Return how to get all modules, for this kernel release and for those that updates will bring."""
    ubuntu = _UBUNTU.fullmatch(release)
    if ubuntu is None:
        return (
            "Install the distribution's standard kernel, such as linux-image-amd64 on Debian or "
            "linux-image-generic on Ubuntu, which includes linux-modules-extra."
        )
    flavour = ubuntu[1]
    metapackage = "linux-image-extra-virtual" if flavour == "generic" else f"linux-modules-extra-{flavour}"
    return (
        f"Run `apt-get install linux-modules-extra-{release} {metapackage}`. The second follows kernel "
        "updates: if your linux-image package ends in -hwe-VERSION or -lts-VERSION, add that to its name."
    )
