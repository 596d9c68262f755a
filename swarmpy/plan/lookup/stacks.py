"""The objects of a stack, which are those with its label."""

from __future__ import annotations

from typing import Any

from swarmpy.model.kinds import Kind
from swarmpy.model.labels import NAMESPACE_LABEL
from swarmpy.state.cluster_state import ClusterState


def owned(state: ClusterState, kind: Kind[Any], namespace: str) -> list[Any]:
    """Return a stack's objects of one kind, sorted by name. Old revisions are left out."""
    latest = (state.named(kind, name) for name in sorted({item.name for item in state.table(kind)}))
    return [item for item in latest if item and item.view.labels.get(NAMESPACE_LABEL) == namespace]
