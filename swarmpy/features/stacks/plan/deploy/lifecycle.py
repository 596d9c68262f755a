"""Gives the services of a Compose file the labels by which they live as under Compose."""

from typing import Any

from swarmpy.features.stacks.plan.deploy.draft import Draft
from swarmpy.model.labels import compose
from swarmpy.model.specs import compact_json, service_view
from swarmpy.plan import levels


def add_labels(draft: Draft, spec: dict[str, Any]) -> None:
    """Add the labels to a spec that was made from a Compose file, unless the file sets them itself."""
    keys = draft.stack.optional.get(spec["Name"])
    if keys is None or not levels.gate_is_open(draft.state):
        return
    labels = {compose.LABEL: "true"}
    if keys.restart_in_place and not service_view(compact_json(spec)).is_job:
        labels[compose.IN_PLACE_LABEL] = "true"
    spec["Labels"] = labels | (spec.get("Labels") or {})
