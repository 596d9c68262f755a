"""The order in which Compose has started a project's services."""

from collections.abc import Mapping


def stages(depends_on: Mapping[str, str]) -> dict[str, int]:
    """Return a number for each service that exceeds those of its dependencies.

    The values are Compose's label, such as `db:service_healthy:false,cache:service_started:false`. Containers
    from different versions of a file may form a cycle, whose services come last.
    """
    pending = {
        service: {entry.partition(":")[0] for entry in text.split(",")} & depends_on.keys()
        for service, text in depends_on.items()
    }
    found: dict[str, int] = {}
    stage = 0
    while pending:
        ready = [service for service, needed in pending.items() if needed <= found.keys()]
        for service in ready or list(pending):
            found[service] = stage
            del pending[service]
        stage += 1
    return found
