"""Specs as releases keep them.

A kept spec names its networks, so that it still applies after one is recreated. It leaves out what changes
without a release: the restart counter, and the replica count of an autoscaled service.
"""

import hashlib
import json
import zlib
from typing import Any

import msgspec
from msgspec.structs import replace

from swarmpy.model.images import pushed_id
from swarmpy.model.objects import Network, ReleaseSpec, Service
from swarmpy.model.specs import parse_spec
from swarmpy.plan.lookup.autoscale_policy import policy_of
from swarmpy.plan.releases.history import stack_of
from swarmpy.state.cluster_state import ClusterState


def of_service(state: ClusterState, service: Service) -> ReleaseSpec:
    """Return the service's latest spec, which may be a held update."""
    service = service.requested
    raw = parse_spec(service.spec)
    container = service.view.task_template.container
    raw["TaskTemplate"].pop("ForceUpdate", None)
    for attachment in raw["TaskTemplate"].get("Networks") or ():
        if (network := state.networks.get(attachment["Target"])) is not None:
            attachment["Target"] = network.name
    if policy_of(service.view):
        raw["Mode"] = {"Replicated": {}}
    text = _canonical(raw)
    return ReleaseSpec(
        id=_service_key(stack_of(service), text),
        stack=stack_of(service),
        kind="service",
        name=service.name,
        data=zlib.compress(text),
        auth=service.auth,
        image=container.image,
        pushed_image=pushed_id(container),
        files=tuple(sorted({file.id for file in container.files})),
        container=container_digest(service),
    )


def of_network(stack: str, network: Network) -> ReleaseSpec:
    """Return the spec of one of the stack's networks."""
    text = _canonical(parse_spec(network.spec))
    key = _digest(f"network {stack} ".encode() + text)
    return ReleaseSpec(id=key, stack=stack, kind="network", name=network.name, data=zlib.compress(text))


def with_labels(spec: ReleaseSpec, labels: dict[str, str]) -> ReleaseSpec:
    """Return a kept service spec with further labels, and so with another ID."""
    raw = json.loads(text_of(spec))
    raw["Labels"] |= labels
    text = _canonical(raw)
    return replace(spec, id=_service_key(spec.stack, text), data=zlib.compress(text))


def text_of(spec: ReleaseSpec) -> str:
    """Return a kept spec as JSON."""
    return zlib.decompress(spec.data).decode()


def container_digest(service: Service) -> str:
    """Return a value that is equal for services that run the same image with the same settings."""
    return _digest(_canonical(msgspec.to_builtins(service.view.task_template.container)))[:12]


def _service_key(stack: str, text: bytes) -> str:
    return _digest(f"service {stack} ".encode() + text)


def _canonical(raw: Any) -> bytes:
    return json.dumps(raw, sort_keys=True, separators=(",", ":")).encode()


def _digest(data: bytes) -> str:
    return hashlib.sha256(data).hexdigest()[:32]
