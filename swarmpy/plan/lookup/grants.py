"""A stack's grants, and the one that a published port needs."""

from contextlib import suppress

from swarmpy.model import grants
from swarmpy.model.grants import Grant
from swarmpy.model.specs import Port
from swarmpy.state.cluster_state import ClusterState


def granted_to(state: ClusterState, stack: str) -> list[Grant]:
    """Return a stack's grants. One that only a later version knows allows nothing."""
    stored = state.grants.get(stack)
    if stored is None:
        return []
    found = []
    for text in stored.grants:
        with suppress(ValueError):
            found.append(grants.parse(text))
    return found


def port_grant(port: Port) -> Grant:
    """Return the grant that covers a published port. One that the cluster chooses has the number 0."""
    value = str(port.published_port)
    if port.protocol.lower() not in ("", "tcp"):
        value += f"/{port.protocol.lower()}"
    return Grant("host-port" if port.publish_mode.lower() == "host" else "port", value)
