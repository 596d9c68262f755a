"""Admission of the commands that floating addresses and DNS names have in common."""

from msgspec.structs import replace

from swarmpy.model import commands as c
from swarmpy.model.errors import AlreadyExists, FailedPrecondition, InvalidArgument, NotFound
from swarmpy.model.kinds import ADDRESS
from swarmpy.model.objects import Address, Node
from swarmpy.plan import constraints
from swarmpy.plan.declaration import Admitted, Declaration
from swarmpy.state.changes import Delete, Put
from swarmpy.state.cluster_state import ClusterState

MAX_ADDRESSES = 64


def matching_nodes(state: ClusterState, address: Address) -> list[Node]:
    """Return the nodes that satisfy the address's constraints, whatever their state, sorted by hostname."""
    matching = (node for node in state.nodes if constraints.node_matches(address.constraints, node))
    return sorted(matching, key=lambda node: (node.hostname, node.id))


def check_new(state: ClusterState, address: Address) -> None:
    """Raise ClusterError if the address cannot be added. The API calls this before it asks anyone else."""
    if state.named(ADDRESS, address.name) is not None:
        raise AlreadyExists(f"the cluster already has the address {address.name}: see 'swarmpy address ls'")
    if len(state.addresses) >= MAX_ADDRESSES:
        raise FailedPrecondition(f"the cluster has {MAX_ADDRESSES} addresses, which is the limit: remove one")
    for text in address.constraints:
        try:
            constraints.parse(text)
        except ValueError as error:
            raise InvalidArgument(f"invalid constraint {text!r}: {error}") from None
    if not matching_nodes(state, address):
        raise FailedPrecondition(
            f"no node satisfies {' and '.join(address.constraints)}: correct the constraint, or label the "
            "nodes first with 'swarmpy node update --label-add'"
        )


def require_address(state: ClusterState, key: str) -> Address:
    """Return the address with this ID. Raises NotFound."""
    address = state.addresses.get(key)
    if address is None:
        raise NotFound("no such address: see 'swarmpy address ls'")
    return address


def _add(_now: int, state: ClusterState, command: c.AddAddress) -> Admitted:
    check_new(state, command.address)
    return [Put(command.address, "address added")], c.Result(id=command.address.id)


def _remove(_now: int, state: ClusterState, command: c.RemoveAddress) -> Admitted:
    address = require_address(state, command.id)
    warnings: tuple[str, ...] = ()
    if address.dns and address.dns.published:
        warnings = (f"the records of {address.name} stay as they are: change or remove them at the provider",)
    return [Delete("address", address.id, "address removed")], c.Result(id=address.id, warnings=warnings)


def _resume(_now: int, state: ClusterState, command: c.ResumeAddress) -> Admitted:
    address = require_address(state, command.id)
    if not address.suspended:
        return [], c.Result(id=address.id)
    if address.dns:  # the records have had time to change since the backup
        address = replace(address, dns=replace(address.dns, published=None, withdrawn={}, error=""))
    return [Put(replace(address, suspended=False), "address resumed")], c.Result(id=address.id)


COMMANDS = (
    Declaration(c.AddAddress, _add),
    Declaration(c.RemoveAddress, _remove),
    Declaration(c.ResumeAddress, _resume),
)
