"""The top-level networks, volumes, secrets and configs of one stack file."""

from collections.abc import Mapping

from swarmpy.compose.export.source import Json, unique_key


class Definitions:
    """Collects the definitions that services refer to.

    `owned` has the definition of each object that the stack itself creates, by kind and name.
    """

    def __init__(self, namespace: str, owned: Mapping[tuple[str, str], Json]) -> None:
        self.namespace = namespace
        self.sections: dict[str, Json] = {"networks": {}, "volumes": {}, "secrets": {}, "configs": {}}
        self._owned = owned
        self._keys: dict[tuple[str, str, str], str] = {}

    def refer(self, kind: str, name: str) -> str:
        """Return the key of a network, secret or config, which is external unless the stack creates it."""
        return self.define(kind, name, self._owned.get((kind, name)))

    def define(self, kind: str, name: str, definition: Json | None) -> str:
        """Return the key of the object `name`. Without a `definition` it is external."""
        identity = kind, name, repr(definition)
        if identity not in self._keys:
            section = self.sections[kind]
            prefix = "" if definition is None else f"{self.namespace}_"
            key = self._keys[identity] = unique_key(name.removeprefix(prefix), section)
            section[key] = {} if prefix + key == name else {"name": name}
            section[key] |= {"external": True} if definition is None else definition
        return self._keys[identity]
