"""Start order: parser for the value of `--depends-on` and its label, and cycle detection."""

import re
from collections.abc import Iterable, Mapping
from graphlib import CycleError, TopologicalSorter

LABEL = "io.swarmpy.depends-on"
ORDER_LABEL = "io.swarmpy.start-after"
"""Service label: the services, separated by commas, that should run before its new tasks start."""
OPTIONAL_LABEL = "io.swarmpy.optional-dependencies"
"""Service label: the services in LABEL, separated by commas, that are not awaited once they have failed."""
STARTED, HEALTHY, COMPLETED = CONDITIONS = ("started", "healthy", "completed")
MAX_DEPENDENCIES = 64
_NAME = re.compile(r"[a-zA-Z0-9](?:[a-zA-Z0-9_-]{0,61}[a-zA-Z0-9])?")


def parse(text: str) -> dict[str, str]:
    """Parse `SERVICE[:CONDITION],...` into conditions by service name. Raises ValueError.

    Names are returned in lower case, because services are looked up without regard to case.
    """
    found: dict[str, str] = {}
    for entry in text.split(","):
        name, colon, condition = (part.strip() for part in entry.partition(":"))
        if not _NAME.fullmatch(name):
            raise ValueError(f"{name[:70]!r} is not a service name: use SERVICE[:{'|'.join(CONDITIONS)}]")
        if colon and condition not in CONDITIONS:
            raise ValueError(f"unknown condition {condition[:70]!r}: use started, healthy or completed")
        if name.lower() in found:
            raise ValueError(f"service {name} is listed twice: keep one condition")
        found[name.lower()] = condition or STARTED
    if len(found) > MAX_DEPENDENCIES:
        raise ValueError(f"{len(found)} services are listed: use at most {MAX_DEPENDENCIES}")
    return found


def to_label(conditions: Mapping[str, str]) -> str:
    """Return the label's value. It is sorted, so that the order of flags or lines changes no spec."""
    return ",".join(f"{name}:{condition}" for name, condition in sorted(conditions.items()))


def from_labels(labels: Mapping[str, str]) -> dict[str, str]:
    """Return a service's conditions. An invalid label, which an older version may have stored, has none."""
    try:
        return parse(labels[LABEL]) if LABEL in labels else {}
    except ValueError:
        return {}


def predecessors(labels: Mapping[str, str]) -> list[str]:
    """Return the valid names in a service's ORDER_LABEL, in lower case."""
    names = (name.strip().lower() for name in labels.get(ORDER_LABEL, "").split(",")[:MAX_DEPENDENCIES])
    return [name for name in names if _NAME.fullmatch(name)]


def required(labels: Mapping[str, str]) -> tuple[str, ...]:
    """Return the names in both of a service's labels, in lower case and sorted."""
    return tuple(sorted({*from_labels(labels), *predecessors(labels)}))


def find_cycle(graph: Mapping[str, Iterable[str]]) -> list[str]:
    """Return a cycle such as [a, b, a], where each service depends on the next, or []."""
    try:
        TopologicalSorter(graph).prepare()
    except CycleError as error:
        cycle: list[str] = error.args[1]
        return cycle[::-1]
    return []


def cycle_message(cycle: list[str]) -> str:
    """Return the error message for a cycle."""
    return f"dependency cycle {' -> '.join(cycle)}: remove one of these dependencies"
