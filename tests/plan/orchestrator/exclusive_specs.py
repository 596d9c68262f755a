"""Parts of a spec that allow only one of a service's tasks on a node."""

from tests.plan.harness import GIB

HOST_PORT = {"EndpointSpec": {"Ports": [{"TargetPort": 80, "PublishedPort": 80, "PublishMode": "host"}]}}
GPU = {"GenericResources": [{"DiscreteResourceSpec": {"Kind": "gpu", "Value": 1}}]}
ONE_PER_NODE = [
    {"template": {"Placement": {"MaxReplicas": 1}}},
    {"template": {"Resources": {"Reservations": {"MemoryBytes": 5 * GIB}}}},
    {"template": {"Resources": {"Reservations": GPU}}},
    HOST_PORT,
]
