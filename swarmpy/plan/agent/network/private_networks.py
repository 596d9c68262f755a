"""The names of private Engine networks, each of which connects one task to one cluster network.

The Engine's resolver answers for the name, short ID and hostname of every container on the same Engine
network, before it asks ours. That cannot be turned off. But an Engine network is only a name for our driver,
so a task that has one to itself is on the same overlay, and only our resolver knows its names there.

A container that is restarted in place keeps the names of its first task: newer Engines start no container
without the network that it was created on.
"""

_SEPARATOR = "+"
"""No cluster network's name contains this character.

It sorts before every character that such a name can have, so a private name keeps the order of the
container's interfaces.
"""
_SORTS_LAST = "~"
"""Makes the ingress network's name sort last.

The Engine resolves a container's own names on the network whose name sorts first, and that should not be the
ingress network.
"""


def private_name(network: str, task_id: str, *, ingress: bool) -> str:
    """Return the name of the task's private Engine network for the cluster network named `network`."""
    prefix = _SORTS_LAST if ingress else ""
    return f"{prefix}{network}{_SEPARATOR}{task_id}"


def cluster_name(engine_network: str) -> str:
    """Return the name of the cluster network behind one of swarmpy's Engine networks, private or shared."""
    return engine_network.partition(_SEPARATOR)[0].removeprefix(_SORTS_LAST)


def of_task(engine_network: str, task_id: str) -> str:
    """Return the name of the same Engine network for the task `task_id`. A shared network keeps its name."""
    shared, separator, _ = engine_network.partition(_SEPARATOR)
    return f"{shared}{separator}{task_id}" if separator else shared


def task_of(engine_network: str) -> str:
    """Return the ID of the task that has this Engine network to itself, or "" if it is shared."""
    return engine_network.partition(_SEPARATOR)[2]
