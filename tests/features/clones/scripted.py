"""Whole nodes in virtual time, on which a test runs the real CLI."""

import asyncio
import json

from swarmpy.plan.releases import history
from swarmpy.sim.fakes.terminal import simulated_clients
from swarmpy.sim.mutants.base import patched
from swarmpy.sim.scenarios.owner import SHORTCUTS, OwnerScenario
from swarmpy.sim.workloads.owner import OWNER

SHOP = {
    "services": {
        "db": {"image": "store:1", "volumes": ["data:/data"]},
        "migrate": {"image": "job:1", "restart": "no", "depends_on": ["db"]},
        "web": {
            "image": "app:1",
            "volumes": ["uploads:/uploads"],
            "environment": {"URL": "http://shop.test/"},
            "x-routes": ["shop.test,port=80,tls=off"],
            "depends_on": {"migrate": {"condition": "service_completed_successfully"}},
        },
    },
    "volumes": {"data": None, "uploads": None},
}


def shop(**changes):
    """Return the file with these keys in its services."""
    names = {*SHOP["services"], *changes}
    services = {name: SHOP["services"].get(name, {}) | changes.get(name, {}) for name in sorted(names)}
    return SHOP | {"services": services}


class Scripted(OwnerScenario):
    """No application writes by itself, so a volume has just what the test puts there."""

    def __init__(self, script, managers=1, workers=1):
        super().__init__(1, managers, workers, (), None)
        self._script = script
        self.started = []
        for machine in self.sim.machines.values():
            machine.dockerd.on_start = lambda container: self.started.append(container.name.partition(".")[0])
            machine.dockerd.on_signal = lambda _: None

    def _check(self):
        pass

    @property
    def state(self):
        return self._state

    async def main(self):
        self.sim.heal()
        await self._wait_for(self._missing_nodes)
        await self._script(self)

    async def cli(self, command, file=None, *, code=0, user=OWNER):
        stdin = json.dumps(file).encode() if file else b""
        output = await self.run_cli(user, f"swarmpy {command.removeprefix('swarmpy ')}", stdin)
        print(f"$ {command}\n{output.text}")
        assert output.code == code, output.text
        await self.until(lambda: True)
        return output.text

    async def deploy(self, stack, file=SHOP, flags="", **options):
        return await self.cli(f"stack deploy -q --resolve-image never {flags} -c - {stack}", file, **options)

    async def until(self, condition):
        async with asyncio.timeout(300):
            await asyncio.sleep(1)
            while not condition():
                await asyncio.sleep(0.1)

    async def released(self, stack):
        await self.until(lambda: history.latest(self.state, stack).state != "running")
        return history.latest(self.state, stack)

    def write(self, text, stack="shop"):
        for machine in self.sim.machines.values():
            for record in self.state.volumes:
                if record.node_name == machine.name and record.name.startswith(f"{stack}_"):
                    machine.volumes.content[record.name] = text

    def content(self, stack):
        found = (one for machine in self.sim.machines.values() for one in machine.volumes.content.items())
        return {name.removeprefix(f"{stack}_"): data for name, data in found if name.startswith(f"{stack}_")}

    def containers(self, stack, service):
        return self._applications.running(f"{stack}_{service}.")

    def view(self, service):
        return self.state.service_named(service).requested.view


def run(script, **shape):
    with simulated_clients(), patched(SHORTCUTS):
        outcome = Scripted(script, **shape).run()
    assert outcome.violation is None, outcome.violation
