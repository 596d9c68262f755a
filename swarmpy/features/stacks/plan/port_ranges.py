"""Picks the ports to publish where a Compose file offers a range for one target, as in `8000-8009:80`."""

from dataclasses import replace
from itertools import chain

from swarmpy.features.stacks.plan.deploy.model import OptionalKeys, PortRange, Stack
from swarmpy.model.specs import Port, compact_json, parse_spec, service_view
from swarmpy.state.cluster_state import ClusterState

_Number = tuple[str, int]
"""A protocol and a published port."""


def _number(port: Port) -> _Number:
    return port.protocol.lower() or "tcp", port.published_port


def _range_of(port: Port, keys: OptionalKeys) -> PortRange | None:
    for offered in keys.port_ranges:
        if offered.target == port.target_port and offered.first <= port.published_port <= offered.last:
            return offered
    return None


def with_free_ports(state: ClusterState, stack: Stack) -> Stack:
    """Return the stack with one published port chosen for each range.

    A service keeps the port that it publishes now, and otherwise gets the first free port of the range. If
    none is free, the spec keeps its port, and admission names the service that has it.
    """
    if not any(keys.port_ranges for keys in stack.optional.values()):
        return stack
    views = [service_view(text) for text, _ in stack.services]
    held = {one.name: {*map(_number, (*one.ports, *one.requested.view.ports))} for one in state.services}
    in_use = set(chain.from_iterable(held.values()))
    taken = {
        _number(port)
        for view in views
        for port in view.ports
        if _range_of(port, stack.optional.get(view.name, OptionalKeys())) is None
    }
    services = []
    for view, (text, auth) in zip(views, stack.services, strict=True):
        spec = parse_spec(text)
        own = held.get(view.name, set())
        for index, port in enumerate(view.ports):
            if (offered := _range_of(port, stack.optional.get(view.name, OptionalKeys()))) is None:
                continue
            numbers = [(_number(port)[0], number) for number in range(offered.first, offered.last + 1)]
            candidates = [one for one in numbers if one in own] + [
                one for one in numbers if one not in in_use
            ]
            chosen = next((one for one in candidates if one not in taken), _number(port))
            taken.add(chosen)
            spec["EndpointSpec"]["Ports"][index]["PublishedPort"] = chosen[1]
        services.append((compact_json(spec), auth))
    return replace(stack, services=tuple(services))
