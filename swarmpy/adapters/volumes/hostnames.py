"""The hostnames of a volume's or folder's writers, in an attribute of its top directory. Functions block."""

from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path

from swarmpy.adapters.volumes import attributes
from swarmpy.plan.agent.tasks.hostnames import Record

_NAME = "hostnames"


def read(directory: Path) -> tuple[Record, ...]:
    """Return the records. A bind source that is missing or a file has none. Raises OSError."""
    with suppress(FileNotFoundError, NotADirectoryError), attributes.opened(directory.resolve()) as top:
        return tuple(attributes.read(top, _NAME, list[Record]) or ())
    return ()


def write(directory: Path, records: Sequence[Record]) -> None:
    """Replace the records. Raises OSError."""
    with suppress(FileNotFoundError, NotADirectoryError), attributes.opened(directory.resolve()) as top:
        attributes.write(top, _NAME, records)
