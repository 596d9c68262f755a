"""validate.check: the rules that need only the spec."""

import pytest

from swarmpy.model.errors import ClusterError, InvalidArgument
from swarmpy.model.specs import service_view
from swarmpy.plan.admission import validate

PLAIN = '"Name":"web","TaskTemplate":{"ContainerSpec":{"Image":"web:1"%s}%s}'


def spec(container: str = "", template: str = "", rest: str = "") -> str:
    return "{" + PLAIN % (container, template) + rest + "}"


def ports(count: int) -> str:
    every = ",".join(
        f'{{"TargetPort":80,"PublishedPort":{number}}}' for number in range(10_000, 10_000 + count)
    )
    return spec(rest=f',"EndpointSpec":{{"Ports":[{every}]}}')


def test_port_count_limit() -> None:
    validate.check(service_view(ports(1000)))
    with pytest.raises(InvalidArgument) as refused:
        validate.check(service_view(ports(1001)))
    assert refused.value.message == (
        "1001 published ports exceed the limit of 1000 per service, because each adds a rule on every "
        "node: publish fewer, or use the host network"
    )


def test_minimal_spec_is_valid() -> None:
    validate.check(service_view(spec()))


@pytest.mark.parametrize(
    ("text", "kind"),
    [
        (spec(template=',"Resources":{"Limits":{"NanoCPUs":1}}'), InvalidArgument),
        (spec(template=',"Resources":{"Limits":{"MemoryBytes":4096}}'), InvalidArgument),
        (spec(container=',"Mounts":[{"Target":"/a"},{"Target":"/a"}]'), InvalidArgument),
        (spec(container=',"Secrets":[{"SecretID":"x"}]'), InvalidArgument),
        (spec(rest=',"Mode":{"ReplicatedJob":{}},"UpdateConfig":{}'), InvalidArgument),
    ],
)
def test_invalid_spec_is_rejected(text: str, kind: type[ClusterError]) -> None:
    with pytest.raises(kind):
        validate.check(service_view(text))
