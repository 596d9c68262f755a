"""The agent's view of the devices and privileges that its node grants to tasks."""

from collections.abc import Mapping
from typing import Any

from msgspec.structs import replace

from swarmpy.model.labels.devices import NOTHING, Request, matches
from swarmpy.model.objects import DeviceAccess
from swarmpy.plan.devices import host_config
from swarmpy.ports import EngineError
from swarmpy.ports.devices import HostDevices


class DeviceGrants:
    """Combines the host's devices with the Engine's. Without `host`, the node grants nothing."""

    def __init__(self, host: HostDevices | None = None) -> None:
        self._host = host
        self._cdi: bool | None = None
        """Whether the Engine has CDI; None until it has answered."""
        self._cdi_devices: list[str] = []
        self.access: DeviceAccess | None = None
        """The result of the last refresh."""

    async def refresh(self, engine_info: Mapping[str, Any] | None = None) -> DeviceAccess | None:
        """Scan the host again. `engine_info` is a new result of GET /info, if there is one."""
        if self._host is None:
            return None
        if engine_info is not None:
            self._cdi = bool(engine_info.get("CDISpecDirs"))
            discovered = engine_info.get("DiscoveredDevices") or ()
            self._cdi_devices = sorted(str(item["ID"]) for item in discovered if item.get("Source") == "cdi")
        access = await self._host.scan()
        allowed = tuple(name for name in self._cdi_devices if matches(access.patterns, name))
        # Until the Engine has answered, leave it to the Engine to refuse a CDI device.
        self.access = replace(access, cdi=self._cdi is not False, cdi_devices=allowed)
        return self.access

    async def grant(self, config: Mapping[str, Any], request: Request) -> Mapping[str, Any]:
        """Add `request` to a container's create request, after a new scan. Raises EngineError."""
        if request == NOTHING:
            return config
        try:
            granted = host_config(request, await self.refresh())
        except ValueError as error:
            raise EngineError(str(error)) from None
        return {**config, "HostConfig": {**config["HostConfig"], **granted}}
