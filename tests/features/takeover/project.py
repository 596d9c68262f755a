"""A Compose project on a simulated node, for tests that run the real CLI in virtual time."""

import asyncio

from swarmpy.sim.fakes.engine import SimEngine
from swarmpy.sim.fakes.takeover import restart_policy

FILE = {
    "services": {
        "db": {"image": "store:1", "volumes": ["data:/data"], "environment": {"KEY": "hidden"}},
        "web": {
            "image": "app:2",
            "volumes": ["/uploads"],
            "x-routes": ["shop.test,port=80,tls=off"],
            "depends_on": ["db"],
        },
    },
    "volumes": {"data": None},
}
UPLOADS = "a" * 64
SERVING = {"db": ("running", "always"), "web": ("running", "always")}
STOPPED = {"db": ("exited", "no"), "web": ("exited", "no")}


def changed(**changes):
    """Return the file with these keys in its services. None removes a service."""
    names = {*FILE["services"], *changes} - {name for name, keys in changes.items() if keys is None}
    services = {name: FILE["services"].get(name, {}) | changes.get(name, {}) for name in sorted(names)}
    return FILE | {"services": services}


class Project:
    """The project `shop`. Whatever starts on its volumes appends its image's name to them."""

    def __init__(self, site, node="w1"):
        self.site = site
        self.machine = site.sim.machines[node]
        self.content = self.machine.volumes.content
        self.content |= {"shop_data": b"rows", UPLOADS: b"files"}
        self.events = []
        self.machine.dockerd.on_start = self._on_start
        self.machine.dockerd.on_signal = lambda container: self.events.append(f"stop {container.name}")
        self.ids = {
            "db": self.add("db", "store:1", {"/data": "shop_data"}, env=["KEY=hidden"]),
            "web": self.add("web", "app:1", {"/uploads": UPLOADS}, depends_on="db:service_started:false"),
        }
        self.events.clear()

    def add(self, service, image, mounts, env=(), depends_on=""):
        labels = {"project": "shop", "service": service, "depends_on": depends_on}
        volumes = [
            {"Type": "bind" if name.startswith("/") else "volume", "Source": name, "Target": path}
            for path, name in mounts.items()
        ]
        config = {
            "Image": image,
            "Env": list(env),
            "Labels": {f"com.docker.compose.{name}": value for name, value in labels.items()},
            "HostConfig": {"Mounts": volumes, "RestartPolicy": {"Name": "always"}},
        }
        dockerd = self.machine.dockerd
        dockerd.images.add(image)
        key = dockerd.create(f"shop-{service}-1", config)
        dockerd.start(key)
        return key

    async def stop(self):
        for key in self.ids.values():
            await SimEngine(self.machine.dockerd).stop(key, 10)
        await asyncio.sleep(5)

    async def start(self):
        for key in self.ids.values():
            self.machine.dockerd.start(key)
        await asyncio.sleep(5)

    def _on_start(self, container):
        self.events.append(f"start {container.name.partition('.')[0]}")
        for other in self.machine.dockerd.all_containers:
            if other.state == "running" and {other.name[:5], container.name[:5]} == {"shop-", "shop_"}:
                self.site.sim.report_violation("one-of-two", f"{container.name} starts beside {other.name}")
        if container.task_id:
            for name in container.written_volumes:
                self.content[name] = self.content.get(name, b"") + b" migrated"

    def old(self):
        found = {name: self.machine.dockerd.containers.get(key) for name, key in self.ids.items()}
        return {name: (one.state, restart_policy(one)) for name, one in found.items() if one}

    def data(self):
        return self.content["shop_data"], self.content[UPLOADS]

    @property
    def takeover(self):
        return self.site.state.takeovers.get("shop")
