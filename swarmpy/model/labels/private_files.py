"""The label with the names of the private files in a service's image and folders. Its routes hide them."""

import os
import re
from collections.abc import Mapping

LABEL = "io.swarmpy.private-files"
MAX_NAMES = 200
_NAME = re.compile(r"[\w.?-]{1,255}", re.ASCII)


def name_of(path: str) -> str:
    """Return a file's name as the label has it, with `?` for each unusual byte."""
    return re.sub(rb"[^\w.-]", b"?", os.fsencode(os.path.basename(path))).decode()


def parse_name(text: str) -> str:
    """Return one of the label's names. Raises ValueError."""
    name = name_of(text)
    if not _NAME.fullmatch(name) or "/" in text:
        raise ValueError("give the name of a file, without its folder")
    return name


def from_labels(labels: Mapping[str, str]) -> list[str]:
    """Return the names. Anyone who deploys may write the label, so the proxy gets only valid ones."""
    return list(filter(_NAME.fullmatch, labels.get(LABEL, "").split(",")))[:MAX_NAMES]
