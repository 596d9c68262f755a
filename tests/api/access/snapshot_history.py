"""A repository whose manifests the planner writes, and whose restores are recorded instead of carried out."""

import hashlib
import re
import shlex

import msgspec
from msgspec.structs import replace

from swarmpy.features.snapshots.plan.manifest import Results, conclude
from swarmpy.features.snapshots.plan.selection import Selection
from swarmpy.model import commands as c
from swarmpy.model.objects import Repository, Snapshot, SnapshotScope, SnapshotSettings, VolumeUser
from swarmpy.model.snapshots import ERASED, VOLUME, ResticSnapshot, host_of, stored_name, tags_of
from swarmpy.model.specs import SECOND
from swarmpy.model.streams.snapshots import Outcome
from swarmpy.model.streams.volumes import LocalVolume
from swarmpy.plan.volumes.mounts import new_volume
from swarmpy.state.changes import Delete, Put
from tests.api import server
from tests.api.access.calls import accepted
from tests.api.access.conftest import STACK, container, deploy, service

HOUR = 3600 * SECOND


def commands_in(text):
    """Return the arguments of each restore that the text offers."""
    return [shlex.split(found) for found in re.findall(r"swarmpy (snapshot restore [^'\n]*)", text)]


class History:
    """`content` has the text that each volume holds now. A snapshot is taken an hour after the last change."""

    def __init__(self, team, monkeypatch):
        self.team, self.control = team, team.admin.control
        self.manifests, self.files, self.notes, self.content, self.labels = {}, {}, [], {}, {}
        self.restored, self.taken = [], 0
        self.node = next(iter(team.state.nodes))
        monkeypatch.setattr(server, "restic", lambda: self)
        monkeypatch.setattr("swarmpy.features.snapshots.api.restores.run_request", self._record)

    async def configure(self):
        settings = SnapshotSettings(repository=Repository(location="/backups", password="secret"))
        await self.control.submit(c.ConfigureSnapshots(settings=settings))

    def change(self, *changes):
        state = self.team.state
        self.control.current = state.with_changes(list(changes), state.version + 1, state.at)

    async def deploy(self, stack, *volumes, text="first"):
        """Deploy a stack whose service `db` writes to the volumes. Returns the reply."""
        mounts = [{"Type": "volume", "Source": f"{stack}_{one}", "Target": f"/{one}"} for one in volumes]
        spec = service(f"{stack}_db", container(Mounts=mounts), stack=stack)
        reply = await deploy(self.team.admin, stack, Services=[spec])
        accepted(reply)
        for name in (one["Source"] for one in mounts):
            record = new_volume(self.team.state, name, self.node.id)
            self.change(Put(replace(record, users=(VolumeUser(spec["Name"], 1),))))
            self.content[name], self.labels[name] = text, {STACK: stack}
        return reply[1]

    async def remove(self, stack):
        """Remove a stack's service, and its volumes as `volume rm --force` does. Returns the snapshots' IDs."""
        await self.control.submit(c.RemoveService(service=self.team.state.service_named(f"{stack}_db").id))
        keys = []
        for name in [name for name in self.content if self.labels[name][STACK] == stack]:
            keys.append(await self.take(SnapshotScope(reason="removed", volumes=((name, self.node.id),))))
            self.change(Delete("volume", self.team.state.volume_on(name, self.node.id).id))
            del self.content[name]
        return keys

    async def take(self, scope=None, failing=()):
        """Return the short ID of a new snapshot."""
        self.taken += 1
        now = self.team.state.at + HOUR
        self.control.current = self.team.state.with_changes([], self.team.state.version + 1, now)
        run = Snapshot(id=f"snapshot{self.taken:04}".ljust(25, "x"), started_at=now, scope=scope)
        results = Results(Selection())
        for name, text in self.content.items():
            key = name, self.node.id
            if name in failing:
                results.selection.errors[key] = "no room"
            elif scope is None or key in scope.volumes:
                restic_id = hashlib.sha256(f"{run.id}{name}".encode()).hexdigest()
                tags = (*tags_of(VOLUME, run.id), f"volume={stored_name(name)}")
                self.files[restic_id] = ResticSnapshot(id=restic_id, time=now, host="", tags=tags), text
                results.selection.volumes[key] = LocalVolume(name=name, labels=self.labels[name])
                results.outcomes[key] = Outcome(name=name, restic_id=restic_id, size=len(text))
                results.instants[key] = now
        previous = next(reversed(self.manifests.values()), None)
        stored = [item for item, _ in self.files.values()]
        manifest, run = conclude(now + SECOND, self.team.state, run, results, previous, stored)
        self.manifests[run.id[:12]] = manifest
        self.change(Put(replace(run, restic_id=run.id[:12], ended_at=now + SECOND)))
        self.control.current = self.team.state.with_changes([], self.team.state.version + 1, now + HOUR)
        return run.id[:12]

    def erase(self, text):
        """Erase the restic snapshots with this content, as a full disk does."""
        for key in [key for key, (_, content) in self.files.items() if content == text]:
            del self.files[key]
            self.notes.append(ResticSnapshot(id=key, time=0, host="", tags=(ERASED, f"erased={key[:8]}")))

    async def restore(self, user, *words):
        """Run the CLI. Return what it would restore, by volume, or else its output."""
        self.restored.clear()
        code, output = await self.team.run("swarmpy", user, *words)
        assert bool(code) != bool(self.restored), output
        return {name: self.files[one.snapshot][1] for name, one in self.restored} or output

    async def _record(self, _control, commands, _emit):
        self.restored += [item for command in commands for item in command.restores.items()]

    def in_cluster(self, _control):
        return self

    async def snapshots(self, _repository, _host=""):
        return self.notes + [
            ResticSnapshot(id=key, time=one.taken_at, host=host_of(one.cluster_id), tags=one.tags)
            for key, one in self.manifests.items()
        ]

    async def dump(self, _repository, key, _path):
        yield msgspec.json.encode(self.manifests[key])
