"""An HTTPS client of deploy/stacks/from-compose, where each answered request is a row in the database."""

import http.client
import itertools
import socket
import ssl
import threading
import time
from collections.abc import Collection, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager

from tests.vagrant.lab import BARE

SITE = "shop.test"
TIMEOUT = 120
PAUSE = 3
"""Between requests, because each takes CPU from the emulated VMs."""


class Visitor:
    def __init__(self, root_certificate: str) -> None:
        self._context = ssl.create_default_context(cadata=root_certificate)
        self.acknowledged: set[int] = set()
        """The IDs of the rows that the site has confirmed."""

    def visit(self, machine: str, failures: list[str] | None = None) -> str:
        """Return the page from one machine, or "" after adding the cause to `failures`."""
        try:
            page = self._get(BARE[machine])
        except (OSError, http.client.HTTPException) as error:
            if failures is not None:
                failures.append(f"{time.strftime('%T')} {machine}: {error!r}")
            return ""
        row = int(page.split()[-1])
        assert row not in self.acknowledged, f"the database has forgotten row {row}"
        self.acknowledged.add(row)
        return page

    def _get(self, address: str) -> str:
        with closing(http.client.HTTPConnection(SITE)) as connection:
            plain = socket.create_connection((address, 443), TIMEOUT)
            connection.sock = self._context.wrap_socket(plain, server_hostname=SITE)
            connection.request("GET", "/")
            reply = connection.getresponse()
            page = reply.read().decode()
        if reply.status != 200:
            raise http.client.HTTPException(reply.status, page)
        return page

    @contextmanager
    def browsing(self, machines: Collection[str]) -> Iterator[list[str]]:
        """Visit the machines in turn until the block ends. Yields the list of failures."""
        failures: list[str] = []
        stop = threading.Event()

        def browse() -> int:
            for count, machine in enumerate(itertools.cycle(machines), 1):
                self.visit(machine, failures)
                if stop.wait(PAUSE):
                    return count
            return 0

        with ThreadPoolExecutor(1) as pool:
            requests = pool.submit(browse)
            try:
                yield failures
            finally:
                stop.set()
        print(f"{len(failures)} of {requests.result()} requests failed", flush=True)
