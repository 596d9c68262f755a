"""The check that clients make before they set a service's replica count."""

from typing import Any

from swarmpy.client.errors import CommandError
from swarmpy.model.labels import autoscale


def refuse_manual_count(*specs: dict[str, Any]) -> None:
    """Raise CommandError if all of `specs` are autoscaled: the daemon would keep the present count."""
    if all(autoscale.LABEL in (spec.get("Labels") or {}) for spec in specs):
        raise CommandError(
            "the service is autoscaled, so its replica count cannot be set: change min and max with "
            "`swarmpy service update --autoscale`, or use `--autoscale none --replicas N`"
        )
