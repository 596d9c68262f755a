"""The Engine that builds and exports images: the daemon's, or over `tcp://` the client's own."""

import os
import shutil
import socket
import subprocess
import threading
from collections.abc import Callable

from swarmpy.cli.parser.definitions import CommandError
from swarmpy.client.api import Client, is_tcp

_DEFAULT_ENGINE = "unix:///var/run/docker.sock"
_DIAL = ("docker", "system", "dial-stdio")


class _DockerCliClient(Client):
    """Connects through `docker system dial-stdio`, which knows docker's contexts, ssh and TLS settings."""

    def _connector(self) -> Callable[[float], socket.socket]:
        return self._dial

    def _dial(self, timeout: float) -> socket.socket:
        ours, theirs = socket.socketpair()
        with theirs:
            process = subprocess.Popen(_DIAL, stdin=theirs.fileno(), stdout=theirs.fileno())
        threading.Thread(target=process.wait, daemon=True).start()
        ours.settimeout(timeout)
        return ours


def engine_for(client: Client) -> Client:
    """Return the client for the Engine that has the images. Raises CommandError if that does not answer."""
    if not is_tcp(client.host):
        return client
    host = os.environ.get("DOCKER_HOST", "")
    if host.startswith("unix://") or (not host and not shutil.which("docker")):
        engine = Client(host or _DEFAULT_ENGINE)
    else:
        engine = _DockerCliClient(host or "the docker CLI's context")
    try:
        engine.ping()
    except CommandError:
        raise CommandError(
            f"over tcp://, images are built and read on this machine's Docker Engine, which does not "
            f"answer at {engine.host}: start it, and check that 'docker version' works"
        ) from None
    return engine
