"""The routes' certificates on a node. They are never written to the agent's journal."""

from swarmpy.model import messages as m
lazy from swarmpy.model.routes import Certificates


class CertificateCache:
    """Assembles the leader's messages."""

    def __init__(self) -> None:
        self._pems: dict[str, bytes] = {}

    def update(self, message: m.RouteCertificates) -> Certificates | None:
        """Apply a message. Return all certificates if it is the last of a series."""
        if message.reset:
            self._pems.clear()
        for host in message.removed:
            self._pems.pop(host, None)
        self._pems.update((host, pem.encode()) for host, pem in message.pems.items())
        return None if message.more else Certificates(dict(self._pems), message.thumbprint)
