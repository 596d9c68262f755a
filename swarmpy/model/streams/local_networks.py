"""The stream kind that asks a node which names belong to networks of its Engine that are not swarmpy's."""

import msgspec

from swarmpy.model.calls import NodeCall


class Names(msgspec.Struct, frozen=True, kw_only=True):
    """Names of networks. A reply has those of the request that are taken."""

    names: tuple[str, ...] = ()


FIND = NodeCall("engine.local-networks", Names, Names, timeout=3.0)
