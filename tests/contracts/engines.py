"""A common test harness for the real and the simulated Engine: run scenarios, kill, freeze and restart.

A persona selects a container's behaviour: serve (stops on SIGTERM), stubborn (ignores it), job (exits with
0), crash (exits with 3), talker (prints to both streams, and again after 0.5 s), hungry (exceeds its memory
limit), broken (fails to start), probed and sick (have health checks).
"""

import asyncio
import subprocess
import sys
from collections.abc import Callable, Coroutine
from typing import Any, Protocol

import docker

from swarmpy.adapters.docker import DockerEngine
from swarmpy.ports import Engine
from swarmpy.sim.fakes.containers import Behaviour
from swarmpy.sim.fakes.dockerd import Dockerd
from swarmpy.sim.fakes.engine import SimEngine
from swarmpy.sim.runtime.clock import SimClock
from swarmpy.sim.runtime.loop import SimLoop
from swarmpy.sim.runtime.trace import Trace
from tests.contracts.dockerd import IMAGE, BridgedEngine

Scenario = Callable[[Engine], Coroutine[Any, Any, Any]]
TIMEOUT = 20.0


class EngineHarness(Protocol):
    """An Engine under test."""

    image: str
    missing: str
    """An image that does not exist in its registry."""
    unreachable: str
    """An image whose registry refuses connections."""
    slow: str
    """An image whose pull takes longer than any test."""

    def run(self, scenario: Scenario) -> Any: ...
    def body(self, persona: str, **more: Any) -> dict[str, Any]: ...
    def kill(self) -> None: ...
    def revive(self) -> None: ...
    def freeze(self) -> None: ...
    def thaw(self) -> None: ...
    def kill_container(self, container_id: str) -> None: ...
    def volumes(self) -> int: ...
    def under_way(self) -> int: ...


async def until(condition: Callable[[], Coroutine[Any, Any, Any]], seconds: float = TIMEOUT) -> Any:
    """Poll `condition` and return its first truthy value."""
    loop = asyncio.get_running_loop()
    deadline = loop.time() + seconds
    while not (value := await condition()):
        assert loop.time() < deadline, "what was waited for did not come"
        await asyncio.sleep(0.05)
    return value


# ------------------------------------------------------------ simulated


class SimHarness:
    """A fresh simulated Engine in virtual time."""

    image, missing, unreachable = "web:1", "registry:5000/missing:1", "registry:1/unreachable:1"
    slow = "registry:5000/slow:1"

    def __init__(self) -> None:
        self.loop = SimLoop()
        self.daemon = Dockerd(self.loop, "w1", "contract", SimClock(self.loop.time), Trace(self.loop.time))

    def run(self, scenario: Scenario) -> Any:
        async def main() -> Any:
            for image in ("web", "stubborn", "job", "crash", "talker", "hungry", "broken", "probed", "sick"):
                self.daemon.images.add(f"{image}:1")
            self.daemon.behaviours["crash:1"] = Behaviour(runs_for=(0.05, 0.5), exit_code=3)
            async with asyncio.timeout(300):
                return await scenario(SimEngine(self.daemon))

        result = self.loop.run(main())
        assert not self.loop.unhandled_errors
        return result

    def body(self, persona: str, **more: Any) -> dict[str, Any]:
        image = "web" if persona == "serve" else persona
        return {"Image": f"{image}:1", "Labels": {"k": "v"}, **more}

    def kill(self) -> None:
        self.daemon.crash()

    def revive(self) -> None:
        self.daemon.restart()

    def freeze(self) -> None:
        self.daemon.hang()

    def thaw(self) -> None:
        self.daemon.unhang()

    def kill_container(self, container_id: str) -> None:
        self.daemon.exit_container(self.daemon.find(container_id), 137)

    def volumes(self) -> int:
        return sum(len(container.volumes) for container in self.daemon.all_containers)

    def under_way(self) -> int:
        return 0

    def close(self) -> None:
        self.loop.dispose()


# ------------------------------------------------------------ real

REGISTRY = """
import http.server, time
class Registry(http.server.BaseHTTPRequestHandler):
    default_request_version = "HTTP/1.0"  # containerd leaves TLS only for an answer with a status line
    def do_GET(self):
        if "slow" in self.path:
            time.sleep(3600)
        good = self.path == "/v2/"
        body = b"{}" if good else b'{"errors":[{"code":"MANIFEST_UNKNOWN","message":"manifest unknown"}]}'
        self.send_response(200 if good else 404)
        self.send_header("Docker-Distribution-Api-Version", "registry/2.0")
        self.send_header("Content-Type", "application/json")
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        if self.command != "HEAD":
            self.wfile.write(body)
    do_HEAD = do_GET
    def log_message(self, *words):
        pass
server = http.server.ThreadingHTTPServer(("127.0.0.1", 5000), Registry)
server.daemon_threads = True
print("ready", flush=True)
server.serve_forever()
"""
_STOPS = "trap 'exit 0' TERM; sleep 1000 & wait"
_SCRIPTS = {
    "serve": f"trap 'exit 0' TERM; echo hello; {_STOPS}",
    "stubborn": "trap '' TERM; while true; do sleep 1000; done",
    "job": "exit 0",
    "crash": "exit 3",
    "talker": f"echo out 1; echo err 1 >&2; sleep 0.5; echo out 2; {_STOPS}",
    # containerd watches for OOM only once the process runs, and delivers the event separately from the exit.
    "hungry": "for _ in 1 2 3 4 5; do busybox dd if=/dev/zero of=/dev/null bs=64M count=1; sleep 0.5; done; "
    "exit 137",
    "broken": "",
    "probed": _STOPS,
    "sick": _STOPS,
}
_PROBE = {"Interval": 200_000_000, "Timeout": 5_000_000_000, "Retries": 1}


class RealHarness:
    """A private dockerd with an empty registry."""

    image, unreachable = IMAGE, IMAGE.replace("probe", "unreachable")
    missing, slow = "127.0.0.1:5000/missing:1", "127.0.0.1:5000/slow:1"

    def __init__(self) -> None:
        self._engine: DockerEngine | None = None
        self.private = BridgedEngine()
        self._registry: subprocess.Popen[bytes] | None = None
        self._alive = False
        try:
            self.private.start()
            self._alive = True
            self.private.load_image()
            registry = [*self.private.inside(), sys.executable, "-c", REGISTRY]
            self._registry = subprocess.Popen(registry, stdout=subprocess.PIPE)
            assert self._registry.stdout is not None
            assert self._registry.stdout.readline() == b"ready\n"
        except BaseException:
            self.close()
            raise

    def run(self, scenario: Scenario) -> Any:
        async def main() -> Any:
            self._engine = engine = DockerEngine(self.private.url)
            try:
                async with asyncio.timeout(45):
                    return await scenario(engine)
            finally:
                await engine.close()

        return asyncio.run(main())

    def body(self, persona: str, **more: Any) -> dict[str, Any]:
        body: dict[str, Any] = {
            "Image": IMAGE, "Labels": {"k": "v"}, "Cmd": ["sh", "-c", _SCRIPTS[persona]], **more,
        }  # fmt: skip
        if persona == "broken":
            body["Cmd"] = ["/no/such/program"]
        if persona == "hungry":
            body["HostConfig"] = {"Memory": 16 << 20, "MemorySwap": 16 << 20}
        if persona == "probed":
            body["Healthcheck"] = {"Test": ["CMD-SHELL", "echo fine"], **_PROBE}
        if persona == "sick":
            body["Healthcheck"] = {"Test": ["CMD-SHELL", "echo check failed; false"], **_PROBE}
        return body

    def kill(self) -> None:
        self.private.kill_dockerd()
        self._alive = False

    def revive(self) -> None:
        self.private.start_dockerd()
        self._alive = True

    def freeze(self) -> None:
        self.private.freeze()

    def thaw(self) -> None:
        self.private.thaw()

    def kill_container(self, container_id: str) -> None:
        self._ask(lambda client: client.kill(container_id))

    def volumes(self) -> int:
        return self._ask(lambda client: len(client.volumes()["Volumes"] or ()))

    def _ask(self, job: Callable[[Any], Any]) -> Any:
        client = docker.APIClient(self.private.url, version="auto", timeout=30)
        try:
            return job(client)
        finally:
            client.close()

    def under_way(self) -> int:
        return self._engine.client.in_flight if self._engine else 0

    def tidy(self) -> None:
        """Reset between tests: the Engine is running and has no containers."""
        self.private.thaw() if self._alive else self.revive()
        self.private._remove_containers()

    def close(self) -> None:
        if self._registry is not None:
            self._registry.kill()
            self._registry.wait()
            assert self._registry.stdout is not None
            self._registry.stdout.close()
        if self._alive:
            self.private.thaw()
        self.private.stop()
