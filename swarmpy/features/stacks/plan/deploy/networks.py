"""The steps for a stack's networks. As in Swarm, a network cannot be changed; it can only be recreated."""

from msgspec.structs import replace

from swarmpy.features.stacks.plan.deploy.diff import differences
from swarmpy.features.stacks.plan.deploy.draft import Draft
from swarmpy.features.stacks.plan.deploy.model import StackError, Step
from swarmpy.model import commands as c
from swarmpy.model.errors import FailedPrecondition
from swarmpy.model.kinds import NETWORK
from swarmpy.model.network import fixed
from swarmpy.model.objects import Network
from swarmpy.model.specs import NetworkSpec, network_view
from swarmpy.plan.lookup.stacks import owned
from swarmpy.state.cluster_state import ClusterState

_FIELDS = (
    "driver",
    "internal",
    "attachable",
    "enable_ipv4",
    "enable_ipv6",
    "options",
    "labels",
    "config_from",
)
_REMEDY = "deploy with --recreate, which stops the services on it and creates them again"


def ensure(draft: Draft, text: str, original: ClusterState) -> None:
    """Create the network if it is missing. Raises StackError if it lacks protection that `text` asks for."""
    spec = network_view(text)
    if (old := draft.find_owned(NETWORK, spec.name)) is None:
        create = c.CreateNetwork(id=draft.derive_id("network", spec.name), spec=text)
        draft.admit("network", spec.name, "create", create)
        if (replaced := original.network_named(spec.name)) is not None:
            draft.amend(differences=tuple(differences(replaced.view, spec)))
        return
    if missing := [key for key in ("internal", "encrypted") if getattr(spec, key) > getattr(old.view, key)]:
        message = f"it is not {' or '.join(missing)}, and an existing network cannot be changed: {_REMEDY}"
        raise StackError("network", spec.name, FailedPrecondition(message))
    draft.add(Step("network", spec.name, "keep", old.id))
    if changed := changed_settings(old, spec):
        draft.amend(remaining=(f"an existing network is not changed ({', '.join(changed)}): {_REMEDY}",))


def changed_settings(network: Network, desired: NetworkSpec) -> list[str]:
    """Return the names of the settings in which the network differs from `desired`."""
    view, desired = (_without_reservations(spec) for spec in (network.view, desired))
    changed = [name for name in _FIELDS if getattr(view, name) != getattr(desired, name)]
    old, new = ({item.subnet: item for item in spec.ipam.config if item.subnet} for spec in (view, desired))
    allocated = {item.subnet for item in network.subnets}  # the file may name one of these
    if not old.keys() <= new.keys() <= old.keys() | allocated or any(old[key] != new[key] for key in old):
        changed.append("subnets")
    drivers = {spec.ipam.driver or "default" for spec in (view, desired)}
    if len(drivers) > 1 or view.ipam.options != desired.ipam.options:
        changed.append("ipam")
    return changed


def _without_reservations(spec: NetworkSpec) -> NetworkSpec:
    """Return the spec without the label that reserves fixed addresses.

    That label need not match the file, because a service reserves its own fixed addresses once it exists.
    """
    return replace(
        spec, labels={key: text for key, text in spec.labels.items() if key != fixed.RESERVED_LABEL}
    )


def list_leftovers(draft: Draft) -> None:
    """Name the stack's networks that it no longer has. They stay, because old tasks may still use them."""
    stack = draft.stack
    declared = {network_view(text).name.lower() for text in stack.networks}
    for network in owned(draft.state, NETWORK, stack.name):
        if network.name.lower() not in declared and f"network/{network.name}" not in stack.declared:
            message = f"is no longer used by the file: 'swarmpy network rm {network.name}' removes it"
            draft.add(Step("network", network.name, "leave", network.id, remaining=(message,)))
