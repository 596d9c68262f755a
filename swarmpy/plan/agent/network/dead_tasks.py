"""Determines which remote containers are dead although they never closed their connections.

A machine that loses power or is cut off sends no FIN and no RST. Its peers would wait for 15 minutes after
their next write, and for ever in a read, so a connection pool would stay unusable long after a failover.

An unresponsive node alone proves nothing: a node whose daemon is stopped answers no probes, but its
containers work.
"""

from collections.abc import Mapping, Set
from typing import NamedTuple

from swarmpy.model.network.tables import Endpoint, NetworkTable


class Verdict(NamedTuple):
    """The result for one network."""

    suspects: Mapping[str, Endpoint]
    """By ID, the endpoints whose node has been unresponsive, and that have not been seen serving since."""
    dead: frozenset[str]
    """The addresses whose connections are to be aborted."""


def judge(table: NetworkTable, silent: Set[str], suspects: Mapping[str, Endpoint]) -> Verdict:
    """Judge a network's endpoints, given the addresses of the unresponsive nodes and the previous suspects.

    A suspect is dead once it has left the table, as after a reboot. A task that the leader has taken out of
    service is dead if its node is unresponsive or the task is fenced, once its clients have another task. A
    suspect's fixed address is dead for one verdict, when it passes to a task that has yet to start.
    """
    present = {one.id for one in table.endpoints}
    taken = {address for one in table.endpoints for address in one.addresses}
    gone = {address for key, one in suspects.items() if key not in present for address in one.addresses}
    outranked = {one.id for one in table.endpoints if not one.addresses}
    moved = {address for key, one in suspects.items() if key in outranked for address in one.addresses}
    served = {one.service_id for one in table.endpoints if one.serving and one.vtep not in silent}
    replaced = {
        address
        for one in table.endpoints
        if (one.vtep in silent or one.fenced) and one.service_id in served and not (one.serving or one.canary)
        for address in one.addresses
    }
    remaining = {
        one.id: one
        for one in table.endpoints
        if one.vtep in silent or (one.id in suspects and (one.node_down or not one.serving))
    }
    return Verdict(remaining, frozenset(replaced | moved | (gone - taken)))
