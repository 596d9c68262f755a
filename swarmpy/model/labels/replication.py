"""The label with which a service asks for replicated volumes, and their sizes."""

import re
from collections.abc import Mapping

from swarmpy.model.syntax.grammar import parse_size

LABEL = "io.swarmpy.replicated-volumes"
MIB = 1 << 20
MIN_SIZE = 64 * MIB
MAX_SIZE = 16 << 40
_NAME = re.compile(r"[a-zA-Z0-9][a-zA-Z0-9_.-]{1,254}")


def check_size(size: int) -> int:
    """Return a size in bytes, rounded up to a whole MiB. Raises ValueError."""
    if not MIN_SIZE <= size <= MAX_SIZE:
        raise ValueError("a replicated volume needs a size from 64M to 16T, such as 10G")
    return -(-size // MIB) * MIB


def parse_volume_size(text: str) -> int:
    """Parse a size such as 10G into bytes. Raises ValueError."""
    return check_size(parse_size(text))


def format_size(size: int) -> str:
    """Return a whole number of MiB in the form that `parse_volume_size` reads."""
    return f"{size >> 30}G" if size % (1 << 30) == 0 else f"{size >> 20}M"


def parse(text: str) -> dict[str, int]:
    """Parse NAME=SIZE pairs that are separated by commas. Raises ValueError."""
    sizes: dict[str, int] = {}
    for item in text.split(","):
        name, separator, size = (part.strip() for part in item.partition("="))
        if not separator or not _NAME.fullmatch(name):
            raise ValueError("give each volume as NAME=SIZE, such as data=10G, with no template in the name")
        if name in sizes:
            raise ValueError(f"volume {name} is listed twice: remove one")
        sizes[name] = parse_volume_size(size)
    return sizes


def declared_sizes(labels: Mapping[str, str]) -> dict[str, int]:
    """Return the sizes that a service's labels ask for. An invalid label asks for nothing."""
    try:
        return parse(labels[LABEL]) if LABEL in labels else {}
    except ValueError:
        return {}
