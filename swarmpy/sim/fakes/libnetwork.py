"""Simulated container networking, following libnetwork's protocol for remote drivers.

On start, the Engine calls CreateEndpoint and Join for each network, creates the namespace, moves the veth
peers into it and runs the process. On exit it calls Leave and DeleteEndpoint. An unavailable driver is
retried for 15 s, after which the start fails, or the endpoint is abandoned and its links leak.
"""

import asyncio
from collections.abc import Callable, Coroutine
from typing import Any

from swarmpy.ports import EngineError
from swarmpy.sim.fakes.containers import Container
from swarmpy.sim.fakes.dockerd import Dockerd
from swarmpy.sim.fakes.kernel import DriverUnavailable, Kernel

RETRY_DELAYS = (0.0, 1.0, 2.0, 4.0, 8.0)
"""Seconds before each attempt to reach the driver."""
SETUP_DELAY = (0.02, 0.25)
"""Range of seconds from the last Join to namespace creation, and from there to process start."""


class _Interrupted(Exception):
    """The Engine crashed during the operation."""


class Libnetwork:
    """One Engine's libnetwork. Work interrupted by an Engine crash is cleaned up on restart."""

    def __init__(self, daemon: Dockerd, kernel: Kernel) -> None:
        self._daemon = daemon
        self._kernel = kernel
        self._attached: dict[str, list[tuple[str, str]]] = {}
        """The (endpoint, link) pairs to release, by namespace path."""
        self._starting: dict[str, asyncio.Future[None]] = {}
        self._pending_cleanup: list[str] = []
        """Namespaces of containers that exited while the Engine was down."""
        daemon.networking = self

    # ------------------------------------------------------------ container start

    def is_in_use(self, network: str) -> bool:
        """Whether a starting container uses `network`."""
        found = (self._daemon.containers.get(key) for key in self._starting)
        return any(item is not None and network in item.networks for item in found)

    async def start(self, container: Container, run: Callable[[], None]) -> None:
        """Connect the container to its networks, then call `run`. Raises EngineError."""
        pending = self._starting.get(container.id)
        if pending is not None:
            await asyncio.wait({pending})
            if container.state != "running":
                raise EngineError(f"cannot start container {container.name}: {container.error}")
            return
        done = self._starting[container.id] = self._daemon.loop.create_future()
        incarnation = self._daemon.incarnation
        path = container.sandbox_of(container.incarnation + 1)
        try:
            await self._connect(container, path, incarnation)
            await self._sleep(incarnation, SETUP_DELAY)
            self._kernel.add_namespace(path)
            for _, link in self._attached.get(path, ()):
                self._move_link(link, path)
            await self._sleep(incarnation, SETUP_DELAY)
            if self._daemon.containers.get(container.id) is not container:
                raise EngineError(f"No such container: {container.id}", missing=True)
            run()
        except _Interrupted:
            self._schedule_cleanup(path)
            raise self._daemon.unavailable_error() from None
        except EngineError as error:
            container.error = str(error)
            container.exit_code = 128
            self._daemon.loop.spawn(None, self._release(path))
            raise
        finally:
            self._starting.pop(container.id, None)
            if not done.done():
                done.set_result(None)

    async def _connect(self, container: Container, path: str, incarnation: int) -> None:
        attached = self._attached[path] = []
        for network in (container.config.get("NetworkingConfig") or {}).get("EndpointsConfig") or ():
            if network not in self._daemon.networks:  # even if the container has left it, as in Engine 26
                raise EngineError(f"could not find a network matching network mode {network}", missing=True)
        for network in sorted(container.networks):
            if network not in self._daemon.networks:
                raise EngineError(f"network {network} not found", missing=True)
            endpoint = container.endpoint_of(container.incarnation + 1, network)
            options = dict(container.networks[network])
            attached.append((endpoint, ""))
            await self._call_driver(
                incarnation, "CreateEndpoint", {"EndpointID": endpoint, "Options": options}
            )
            reply = await self._call_driver(incarnation, "Join", {"EndpointID": endpoint, "SandboxKey": path})
            attached[-1] = (endpoint, str(reply["InterfaceName"]["SrcName"]))

    def _move_link(self, link: str, path: str) -> None:
        try:
            self._kernel.stack.move_to_sandbox(link, path)
        except OSError as error:
            raise EngineError(f"failed to create task for container: error moving {link}: {error}") from None

    async def _sleep(self, incarnation: int, delay_range: tuple[float, float]) -> None:
        await asyncio.sleep(self._daemon.rng.uniform(*delay_range))
        if self._daemon.incarnation != incarnation or not self._daemon.up:
            raise _Interrupted

    async def _call_driver(self, incarnation: int, method: str, body: dict[str, Any]) -> dict[str, Any]:
        for delay in RETRY_DELAYS:
            await self._sleep(incarnation, (delay, delay))
            try:
                reply = await self._kernel.call_driver(f"/NetworkDriver.{method}", body)
            except DriverUnavailable:
                continue
            if self._daemon.incarnation != incarnation:
                raise _Interrupted
            if reply.get("Err"):
                raise EngineError(f"NetworkDriver.{method}: {reply['Err']}")
            return reply
        raise EngineError(f'NetworkDriver.{method}: plugin "swarmpy" not found: connection refused')

    # ------------------------------------------------------------ container exit

    def on_container_exit(self, container: Container) -> None:
        """Release the endpoints of a container that has exited."""
        self._schedule_cleanup(container.sandbox_of(container.incarnation))

    def _schedule_cleanup(self, path: str) -> None:
        """Release the namespace now if the Engine is up, otherwise when it restarts."""
        if path not in self._attached:
            return
        if self._daemon.up:
            self._daemon.loop.spawn(None, self._release(path))
        else:
            self._pending_cleanup.append(path)

    async def _release(self, path: str) -> None:
        """Release a namespace and its endpoints. Links that the driver fails to delete leak to the host."""
        incarnation = self._daemon.incarnation
        for endpoint, link in self._attached.get(path, []):
            for method in ("Leave", "DeleteEndpoint"):
                try:
                    await self._call_driver(incarnation, method, {"EndpointID": endpoint})
                except _Interrupted:
                    self._schedule_cleanup(path)
                    return
                except EngineError:
                    if link:
                        self._kernel.stack.move_to_host(link, path)
        self._attached.pop(path, None)
        self._kernel.remove_namespace(path)

    def restart(self) -> None:
        """Finish pending cleanup after an Engine restart."""
        pending = self._pending_cleanup
        self._pending_cleanup = []
        for path in pending:
            self._daemon.loop.spawn(None, self._release(path))

    def power_cut(self) -> None:
        """Drop all state, as on power loss."""
        self._attached = {}
        self._pending_cleanup = []

    def prepare_start(
        self, container: Container, run: Callable[[], None]
    ) -> Coroutine[Any, Any, None] | None:
        """Return the coroutine that starts the container, or None if it has no cluster networks."""
        return self.start(container, run) if container.networks else None
