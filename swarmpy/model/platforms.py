"""Image platforms, written OS/ARCHITECTURE[/VARIANT], and the nodes that run them."""

import re

ARM32 = "armhf"
"""32-bit ARM in a service's placement. Docker's clients replace "arm" with "any", but keep this synonym."""
_PLATFORM = re.compile(r"(?:(linux)(?:/|\Z))?(?:([a-z0-9_-]{1,32})(?:/([a-z0-9.]{1,16}))?)?")
_SYNONYMS = {
    "x86_64": "amd64", "x86-64": "amd64", "aarch64": "arm64", "i386": "386", "i686": "386",
    ARM32: "arm", "armel": "arm", "loongarch64": "loong64",
}  # fmt: skip
_ARCHITECTURES = "386 amd64 arm arm64 loong64 mips mipsle mips64 mips64le ppc64 ppc64le riscv64 s390x"
_DEFAULT_VARIANTS = {"amd64": "v1", "arm64": "v8", "arm": "v7"}
_COMPATIBLE = {"amd64": "386", "arm64": "arm"}
"""The 32-bit architecture that a 64-bit kernel also runs."""


def architecture(name: str) -> str:
    """Return the name that images use for an architecture, given a kernel's or another synonym."""
    name = name.lower()
    return "arm" if name.startswith("armv") else _SYNONYMS.get(name, name)


def join(system: str, machine: str, variant: str = "") -> str:
    """Return a platform in its shortest form, which leaves out the architecture's default variant."""
    machine = architecture(machine)
    variant = f"v{variant}" if variant.isdecimal() else variant
    return "/".join(
        [system, machine, *([] if variant in ("", _DEFAULT_VARIANTS.get(machine)) else [variant])]
    )


def split(platform: str) -> tuple[str, str, str]:
    """Return the OS, architecture and variant of a result of `join`."""
    system, machine, variant, *_ = [*platform.split("/"), "", ""]
    return system, machine, variant


def parse(text: str) -> str:
    """Return the shortest form of a platform that a user wrote. Raises ValueError."""
    match = _PLATFORM.fullmatch(text.lower())
    if match is None or architecture(match[2] or "") not in _ARCHITECTURES.split():
        raise ValueError(
            f"invalid platform {text!r}: use linux/ARCHITECTURE[/VARIANT], such as linux/amd64, linux/arm64 "
            "or linux/arm/v7"
        )
    return join("linux", match[2], match[3] or ("v6" if match[2] == "armel" else ""))


def runs_on(image_architecture: str, node_architecture: str) -> bool:
    """Return whether a node runs an image without emulation. An unknown architecture matches any."""
    image = architecture(image_architecture)
    node = architecture(node_architecture)
    return not image or not node or image in (node, _COMPATIBLE.get(node))


def best(offered: list[str], node_architecture: str) -> str | None:
    """Return the platform that suits a node best, or None if it runs none of them.

    Its own architecture comes first. The variant is the newest that a 32-bit ARM kernel has. Other kernels
    do not report one, so they get the oldest.
    """
    native = architecture(node_architecture)
    match = re.match(r"arm(v\d)", node_architecture)
    newest = match[1] if match else "v8"

    def rank(platform: str) -> tuple[bool, bool, float]:
        _, machine, variant = split(platform)
        variant = variant or _DEFAULT_VARIANTS.get(machine, "")
        digits = re.search(r"\d{1,3}", variant)
        level = int(digits[0]) if digits else 0
        too_new = machine == "arm" and variant > newest
        return machine != native, too_new, -level if machine == "arm" else level

    return min((one for one in offered if runs_on(split(one)[1], node_architecture)), key=rank, default=None)
