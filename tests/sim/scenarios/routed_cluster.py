"""A simulated cluster with a routed host name, for which it can get a certificate."""

import asyncio
import json

from swarmpy.model import commands as c
from swarmpy.model.labels import routes
from swarmpy.pki import server_certs
from swarmpy.sim.workloads.clients import service_spec
from tests.node.cluster_harness import ClusterHarness

MANAGERS = ("m1", "m2", "m3")
HOST = "shop.example.test"


class Routed(ClusterHarness):
    """A cluster in which HOST points to the worker, which answers with the thumbprint that it was sent."""

    def __init__(self, seed: int = 0) -> None:
        super().__init__(managers=3, workers=1, seed=seed)
        self.ca = self.stage.acme
        self.ca.responders[HOST] = lambda: held.acme_thumbprint if (held := self.held("w1")) else ""

    def alive(self, names=(*MANAGERS, "w1")):
        return [name for name in names if self.box(name).program_state]

    def held(self, name):
        return self.node(name)._member._agent._network.proxy._certificates

    def pem(self, host=HOST):
        """Return the certificate and key if all running nodes have the same."""
        found = {held.pems.get(host) if (held := self.held(name)) else None for name in self.alive()}
        return found.pop() if len(found) == 1 else None

    async def submit(self, command):
        via = self.alive(MANAGERS)[0]
        await self.on(via, lambda: self.control(via).submit(command))

    async def state(self):
        via = self.alive(MANAGERS)[0]
        return await self.on(via, self.control(via).read_state)

    async def configure(self, **settings):
        key = server_certs.new_key()
        await self.submit(
            c.UpdateAcme(
                directory="https://ca.test/dir", key=key, thumbprint=server_certs.thumbprint(key), **settings
            )
        )

    async def route(self, text):
        spec = json.loads(service_spec("web", replicas=0, image="web:1", mark="1"))
        spec["Labels"][routes.LABEL] = text
        if service := (await self.state()).services.get("web"):
            await self.submit(c.UpdateService(service="web", version=service.version, spec=json.dumps(spec)))
        else:
            await self.submit(c.CreateService(id="web", spec=json.dumps(spec)))

    def kill_leader_after(self, method):
        def kill():
            self.box(next(name for name in self.alive(MANAGERS) if self.box(name).is_leader())).kill()

        async def wait():
            await reached.wait()
            kill()

        reached = asyncio.Event()
        self.ca.on_request = lambda seen: reached.set() if seen == method else None
        return asyncio.ensure_future(wait())
