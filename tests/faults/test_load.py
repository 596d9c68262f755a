"""The load generator: which missing responses count as failures."""

import socket
import threading
import time
from collections.abc import Iterator
from contextlib import closing, contextmanager

import pytest

from swarmpy.lab.load import LoadGenerator

GOOD = b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\nok"


@contextmanager
def server(*connections: list[bytes]) -> Iterator[str]:
    """Serve each connection in turn with the given responses, then reset it."""
    with closing(socket.create_server(("127.0.0.1", 0))) as listening:

        def serves() -> None:
            for answers in connections:
                connection, _ = listening.accept()
                for answer in answers:
                    connection.recv(65536)
                    connection.sendall(answer)
                connection.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, b"\1\0\0\0\0\0\0\0")
                connection.close()

        thread = threading.Thread(target=serves)
        thread.start()
        yield f"127.0.0.1:{listening.getsockname()[1]}"
        thread.join()


@pytest.mark.timeout(20)
@pytest.mark.parametrize(
    ("begun", "reopened", "failed"), [([], 1, 0), ([GOOD[:5]], 0, 1), ([GOOD[:-1]], 0, 1)]
)
def test_retries_only_if_response_has_not_started(begun: list[bytes], reopened: int, failed: int) -> None:
    """A keep-alive connection is reset before the second response, in its status line, or in its body."""
    with server([GOOD, *begun], *[[GOOD]] * reopened) as target:
        load = LoadGenerator([target], timeout=5, rate=0, max_requests=2, keep_alive=True)
        load.run_worker()
    assert (load.stats.reopened, load.stats.failed) == (reopened, failed), load.stats


@pytest.mark.timeout(20)
def test_timeout_covers_whole_response() -> None:
    """Each individual read is shorter than the timeout."""
    with closing(socket.create_server(("127.0.0.1", 0))) as listening:

        def serves() -> None:
            connection, _ = listening.accept()
            for place in range(0, len(GOOD), 10):
                time.sleep(0.3)
                connection.sendall(GOOD[place : place + 10])
            connection.close()

        thread = threading.Thread(target=serves)
        thread.start()
        target = f"127.0.0.1:{listening.getsockname()[1]}"
        load = LoadGenerator([target], timeout=1, rate=0, max_requests=1, keep_alive=False)
        load.run_worker()
        thread.join()
    assert "response exceeded the timeout" in load.stats.failures[0]["error"]
