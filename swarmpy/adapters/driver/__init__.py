"""The Engine's network driver: a libnetwork remote driver on a Unix socket.

`server` handles the socket and the calls; `messages` defines the request and response bodies. See
docs/design/networking.md for what the Engine must be sent to start a container on its networks.
"""

from swarmpy.adapters.driver.server import SOCKET, NetworkDriver

__all__ = ["SOCKET", "NetworkDriver"]
