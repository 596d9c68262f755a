"""A lease that keeps two commands from running at once.

It is a config: a name can be created only once, and an update is conditional on
the version. Its label has the expiry in cluster time, so the clients' clocks do not matter.
"""

import base64
import getpass
import os
import socket
import threading
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from typing import Any

from swarmpy.cli.parser.definitions import CommandError
from swarmpy.client.api import ApiError, filter_query
from swarmpy.features.maintenance.cli.api import Api, patiently
from swarmpy.model.labels.reboot import LEASE_CONFIG, LEASE_EXPIRY

LEASE = 60.0
"""Seconds for which a command that was killed keeps others out."""
_SECOND = 10**9


class Lock:
    """The lease, once it is taken."""

    def __init__(self, api: Api, key: str) -> None:
        self._api = api
        self._path = f"/configs/{key}"
        self.extra = 0.0
        """Seconds that are added to the lease, while a manager's restart may prevent its renewal."""

    def renew(self) -> None:
        """Extend the lease. Raises CommandError if it was lost."""
        try:
            patiently(self._write)
        except ApiError as error:
            if error.status != 404:
                raise
            raise CommandError(
                f"the lock {LEASE_CONFIG} was removed, so another command may be running"
            ) from None

    def _write(self) -> None:
        config = self._api.client.get(self._path)
        config["Spec"]["Labels"][LEASE_EXPIRY] = _expiry(self._api.poll().now, LEASE + self.extra)
        query = {"version": str(config["Version"]["Index"])}
        self._api.client.call("POST", f"{self._path}/update", config["Spec"], query=query)

    def release(self) -> None:
        """End the lease. If that fails, it expires."""
        with suppress(CommandError):
            self._api.client.call("DELETE", self._path)

    def keep(self, released: threading.Event) -> None:
        """Renew the lease until `released`. The command notices a loss before its next node."""
        while not released.wait(LEASE / 4):
            with suppress(CommandError):
                self._write()


def _expiry(now: int, seconds: float) -> str:
    return str(now + int(seconds * _SECOND))


def require_free(api: Api) -> Any:
    """Raise CommandError if another command runs. Return the expired lease, if there is one."""
    for config in api.get("/configs", **filter_query([("names", LEASE_CONFIG)])):
        expiry = config["Spec"]["Labels"].get(LEASE_EXPIRY, "")
        if not expiry.isdecimal():
            raise CommandError(
                f"the config {LEASE_CONFIG} is not a lock, but its name is needed for one: remove it"
            )
        if (left := (int(expiry) - api.cluster().now) // _SECOND) > 0:
            holder = base64.b64decode(config["Spec"]["Data"]).decode(errors="replace")
            raise CommandError(
                f"another command is running: {holder}. If it was killed, wait {left} s or run `swarmpy "
                f"config rm {LEASE_CONFIG}`"
            )
        return config
    return None


@contextmanager
def locked(api: Api, command: str) -> Iterator[Lock]:
    """Hold the lease for the length of the block. Raises CommandError."""
    if expired := require_free(api):
        api.client.call("DELETE", f"/configs/{expired['ID']}")
    holder = f"{command} by {getpass.getuser()} on {socket.gethostname()}, process {os.getpid()}"
    labels = {LEASE_EXPIRY: _expiry(api.cluster().now, LEASE)}
    spec = {"Name": LEASE_CONFIG, "Labels": labels, "Data": base64.b64encode(holder.encode()).decode()}
    try:
        key = api.client.call("POST", "/configs/create", spec)["ID"]
    except ApiError:
        require_free(api)
        raise
    lock = Lock(api, key)
    released = threading.Event()
    threading.Thread(target=lock.keep, args=(released,), daemon=True).start()
    try:
        yield lock
    finally:
        released.set()
        lock.release()
