"""Admission of a service's fixed addresses: each must be free, and only one task may need it at a time."""

from swarmpy.model.errors import FailedPrecondition, InvalidArgument
from swarmpy.model.labels import NAMESPACE_LABEL
from swarmpy.model.network import addressing, fixed
from swarmpy.model.objects import Network, Service
from swarmpy.model.specs import ServiceSpec
from swarmpy.plan.allocator import fixed_addresses, pools
from swarmpy.plan.canary.status import wants_canary
from swarmpy.plan.levels import require_gate
from swarmpy.plan.lookup.autoscale_policy import policy_of
from swarmpy.state.cluster_state import ClusterState


def check(state: ClusterState, old: Service | None, spec: ServiceSpec) -> None:
    """Check a spec whose networks are resolved. `old` is the service before it. Raises ClusterError."""
    for attachment in spec.task_template.networks:
        for option, version in fixed.OPTIONS.items():
            if option not in attachment.driver_opts:
                continue
            require_gate(state, "fixed addresses")
            address = _parse(attachment.driver_opts[option], version)
            network = state.networks.get(attachment.target)
            if network is None or network.view.node_local:
                raise InvalidArgument(
                    f"the fixed address {address} needs an overlay network, but each node has its own "
                    f"network {network.name if network else attachment.target}: remove the address"
                )
            _check_in_subnet(network, address)
            if reason := _reason_for_second_task(spec):
                raise InvalidArgument(
                    f"only one task at a time can have the fixed address {address}, but {reason}: change "
                    "that, or remove the address and let clients use the service's name"
                )
            if old is None or address not in fixed_addresses.named_in(old.view, network.id):
                _check_free(state, network, address, old, spec)


def _parse(text: str, version: int) -> str:
    address = fixed.parse(text)
    if not address or pools.ip_version(address) != version:
        example = "10.20.0.5" if version == 4 else "fd00:20::5"
        raise InvalidArgument(
            f"invalid fixed address {text[:60]!r}: use an IPv{version} address such as {example}"
        )
    return address


def _check_in_subnet(network: Network, address: str) -> None:
    subnet = next((one for one in network.subnets if addressing.in_subnet(address, one.subnet)), None)
    if subnet is None:
        raise InvalidArgument(
            f"the fixed address {address} is outside network {network.name} "
            f"({', '.join(one.subnet for one in network.subnets)}): choose an address in it, or create the "
            "network with a subnet that has this one (--subnet, or `ipam` in a stack file and --recreate)"
        )
    if not pools.is_allocatable(subnet, address):
        raise InvalidArgument(
            f"the fixed address {address} is reserved in network {network.name}, as its gateway, the first "
            "or last address of the subnet, or an auxiliary address: choose another"
        )


def _reason_for_second_task(spec: ServiceSpec) -> str:
    """Return the setting by which two of the service's tasks would run at once, or ""."""
    policy = policy_of(spec)
    if spec.mode.api_name.startswith("global"):
        return "the service runs a task on every node"
    if policy is not None and policy.max > 1:
        return f"the autoscaler may run {policy.max} replicas"
    if (count := spec.mode.job_counts[0] if spec.is_job else spec.replicas) > 1:
        return f"the service has {count} replicas"
    if wants_canary(spec):
        return "a canary runs beside the stable task"
    if "start-first" in (spec.update.order, spec.rollback.order):
        return "the order start-first starts a new task beside the old one"
    return ""


def _check_free(
    state: ClusterState, network: Network, address: str, old: Service | None, spec: ServiceSpec
) -> None:
    user = fixed_addresses.obstacle(state, network, address, old.id if old else "")
    if not user:
        return
    advice = "choose another"
    stack = spec.labels.get(NAMESPACE_LABEL)
    if stack and network.view.labels.get(NAMESPACE_LABEL) == stack:
        advice += (
            ". If the file gives it to no other service, deploy with --recreate, which stops the network's "
            "services and creates them again"
        )
    raise FailedPrecondition(
        f"the fixed address {address} in network {network.name} is in use by {user}: {advice}"
    )
