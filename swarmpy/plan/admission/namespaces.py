"""Admission of services that share namespaces. All checks raise ClusterError."""

from swarmpy.model.errors import FailedPrecondition, InvalidArgument
from swarmpy.model.labels import NAMESPACE_LABEL
from swarmpy.model.labels.compose import is_from_compose
from swarmpy.model.labels.namespaces import LABEL, NETWORK
from swarmpy.model.objects import Service
from swarmpy.model.specs import ServiceSpec
from swarmpy.plan.canary.status import wants_canary
from swarmpy.plan.levels import require_gate
from swarmpy.plan.lookup.autoscale_policy import policy_of
from swarmpy.plan.lookup.namespaces import shared_in
from swarmpy.state.cluster_state import ClusterState


def check(state: ClusterState, spec: ServiceSpec) -> None:
    """Check a spec both as the owner of namespaces that others join, and as a sharer that joins another's.

    Either service may be stored first.
    """
    for sharer in sorted(state.services_joining(spec.name), key=lambda one: one.name):
        latest = sharer.requested.view
        if _same_stack(latest, spec) and shared_in(latest.task_template).owner:
            _check_owner(spec, latest)
    shared = shared_in(spec.task_template)
    if not shared.owner:
        return
    require_gate(state, "shared namespaces")
    if spec.mode.api_name.startswith("global") or wants_canary(spec):
        raise InvalidArgument(
            f"service {spec.name} runs beside the one task of {shared.owner}, so it cannot be global or have "
            "canaries: remove that setting"
        )
    if NETWORK in shared.namespaces:
        _check_network(spec, shared.owner)
    _check_chain(state, spec)
    if (owner := state.service_named(shared.owner)) is None:
        return
    if not _same_stack(spec, owner.requested.view):
        raise InvalidArgument(
            f"service {spec.name} cannot share the namespaces of {owner.name}, which is not in the same "
            "stack: deploy both from one file"
        )
    _check_owner(owner.requested.view, spec)


def check_departure(old: Service, spec: ServiceSpec) -> None:
    """Refuse an update that takes a sharer out of its owner's network, unless the spec is from Compose.

    Another client, such as `docker stack deploy`, may simply have ignored `network_mode`.
    """
    before = shared_in(old.requested.view.task_template)
    if NETWORK in before.namespaces and not _is_offline(spec) and not is_from_compose(spec.labels):
        raise FailedPrecondition(
            f"service {spec.name} would send past {before.owner}, whose network it uses: `docker stack "
            "deploy` ignores `network_mode`, so deploy with `swarmpy stack deploy`. If that is meant, first "
            f"run 'swarmpy service update --container-label-rm {LABEL} {spec.name}'"
        )


def _same_stack(one: ServiceSpec, other: ServiceSpec) -> bool:
    return one.labels.get(NAMESPACE_LABEL) == other.labels.get(NAMESPACE_LABEL)


def _is_offline(spec: ServiceSpec) -> bool:
    return [network.target for network in spec.task_template.networks] == ["none"]


def _check_owner(owner: ServiceSpec, sharer: ServiceSpec) -> None:
    is_single = owner.mode.api_name == "replicated" and owner.replicas <= 1
    if not is_single or policy_of(owner) or wants_canary(owner):
        raise InvalidArgument(
            f"service {sharer.name} shares the namespaces of {owner.name}, which must therefore have one "
            "task that keeps running: give it one replica, and no autoscaler, canary or job mode"
        )


def _check_network(spec: ServiceSpec, owner: str) -> None:
    """Refuse network settings of its own on a service that uses the network of `owner`.

    Its spec must have the network `none`, so that code that does not know the label attaches it to no other
    network.
    """
    container = spec.task_template.container
    subject = f"service {spec.name} uses the network of {owner}"
    if spec.routes:
        raise InvalidArgument(f"{subject}, so it has no address: give {owner} the route, with port=PORT")
    settings = {
        "`ports`": spec.ports,
        "`hostname`": container.hostname,
        "`dns`": container.dns_config and container.dns_config.nameservers,
        "`extra_hosts`": container.hosts,
    }
    if found := [name for name, value in settings.items() if value]:
        raise InvalidArgument(
            f"{subject}, so it cannot have its own {', '.join(found)}: move that to {owner}"
        )
    if not _is_offline(spec):
        raise InvalidArgument(f"{subject}, so it must be on the network none: attach {owner} to the others")


def _check_chain(state: ClusterState, spec: ServiceSpec) -> None:
    chain = [spec.name.lower()]
    name = shared_in(spec.task_template).owner.lower()
    while name not in chain and (owner := state.service_named(name)):
        chain.append(name)
        name = shared_in(owner.requested.view.task_template).owner.lower()
    if name == chain[0]:
        raise InvalidArgument(
            f"services share namespaces in a cycle ({' -> '.join([*chain, name])}): let one have its own"
        )
