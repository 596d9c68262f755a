"""Copies of a volume between whole nodes in virtual time: incremental ones, and the fallback."""

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager

import pytest

from swarmpy.agent.volumes import VolumeStreams
from swarmpy.model.errors import AlreadyExists, FailedPrecondition, Unavailable
from swarmpy.model.streams import volumes as vs
from swarmpy.sim.fakes.volumes import BLOCK_BYTES, SimVolumes
from swarmpy.streams.volume_copy import VolumeCopy, find_volumes, open_copy
from tests.node.cluster_harness import ClusterHarness

CONTENT = b"".join(bytes([index]) * BLOCK_BYTES for index in range(32))
CHANGED = b"new" + CONTENT[3:]


class Nodes(ClusterHarness):
    """A manager that copies the volume `data` from w1 to w2."""

    def __init__(self) -> None:
        super().__init__(managers=1, workers=2)
        self.progress: list[int] = []
        self.sent = 0

    def _count(self, source: str, _target: str, body: dict) -> None:
        self.sent += len(body.get("data", b""))

    @asynccontextmanager
    async def copy(self, *, overwrite: bool = False) -> AsyncIterator[VolumeCopy]:
        control = self.control("m1")
        state, opener = await control.read_state(), control.open_stream
        source, target = (state.nodes[self.view(name).node_id] for name in ("w1", "w2"))
        [volume] = await find_volumes(opener, source, "data", sizes=True)
        async with open_copy(
            opener, source, target, volume, overwrite=overwrite, progress=self.progress.append
        ) as copy:
            yield copy

    def play(self, scenario: Callable[[], Awaitable[None]]) -> None:
        async def main() -> None:
            self.source, self.target = self.box("w1").volumes, self.box("w2").volumes
            self.source.content["data"] = CONTENT
            self.source.labels["data"], self.source.options["data"] = {"team": "a"}, {"size": "1G"}
            self.stage.net.on_message = self._count
            await self.stage.loop.spawn(self.box("m1").process, scenario())
            await asyncio.sleep(1)
            assert not self.target.staging

        self.run(main)


def test_only_the_difference_is_copied_at_the_end() -> None:
    nodes = Nodes()

    async def scenario() -> None:
        async with nodes.copy() as copy:
            await copy.precopy()
            assert (copy.fallback, nodes.sent > len(CONTENT)) == ("", True)
            assert len(CONTENT) / 2 < nodes.progress[-1] <= len(CONTENT)
            nodes.source.content["data"], nodes.sent = CHANGED, 0
            await copy.finish()
            assert nodes.sent < 3 * BLOCK_BYTES, "one block, to the manager and from it"
            assert not nodes.target.content
            await copy.commit()
        assert nodes.target.content == {"data": CHANGED}
        assert (nodes.target.labels, nodes.target.options) == (nodes.source.labels, nodes.source.options)

    nodes.play(scenario)


def test_old_copy_is_the_starting_point_and_changes_only_in_the_commit() -> None:
    nodes = Nodes()

    async def scenario() -> None:
        nodes.target.content["data"] = CHANGED
        with pytest.raises(AlreadyExists):
            async with nodes.copy():
                pass
        for commit in (False, True):
            nodes.sent = 0
            async with nodes.copy(overwrite=True) as copy:
                await copy.precopy()
                await copy.finish()
                if commit:
                    await copy.commit()
            assert nodes.sent < 3 * BLOCK_BYTES
            assert nodes.target.content["data"] == (CONTENT if commit else CHANGED)

    nodes.play(scenario)


@pytest.mark.parametrize("lack", ["source", "target", vs.SEND.kind, vs.RECEIVE.kind])
def test_full_copy_if_a_node_lacks_rsync_or_the_stream(lack: str, monkeypatch: pytest.MonkeyPatch) -> None:
    handlers = VolumeStreams.handlers
    monkeypatch.setattr(
        VolumeStreams, "handlers", lambda self: [one for one in handlers(self) if one.kind != lack]
    )
    nodes = Nodes()

    async def scenario() -> None:
        nodes.source.has_rsync, nodes.target.has_rsync = lack != "source", lack != "target"
        async with nodes.copy() as copy:
            assert ("upgrade the node" if "." in lack else "rsync is not installed") in copy.fallback
            await copy.precopy()
            nodes.source.content["data"] = CHANGED
            await copy.finish()
            await copy.commit()
        assert (nodes.target.content, nodes.progress[-1]) == ({"data": CHANGED}, len(CHANGED))

    nodes.play(scenario)


@pytest.mark.parametrize("starts_in", list(vs.Pass))
def test_finish_fails_if_a_container_uses_the_source(
    starts_in: vs.Pass, monkeypatch: pytest.MonkeyPatch
) -> None:
    nodes, send, user = Nodes(), SimVolumes.send, vs.VolumeContainer(id="1", name="shell", running=True)

    async def start_container(self: SimVolumes, volume, link, kind: vs.Pass) -> None:
        if kind is starts_in:
            monkeypatch.setattr(self, "_containers", lambda _name: (user,))
        await send(self, volume, link, kind)

    async def scenario() -> None:
        async with nodes.copy() as copy:
            await copy.precopy()
            with pytest.raises(FailedPrecondition, match="in use by running container shell"):
                await copy.finish()

    monkeypatch.setattr(SimVolumes, "send", start_container)
    nodes.play(scenario)


@pytest.mark.parametrize("victim", ["w1", "w2", "disk"])
def test_failure_in_a_pass_is_reported(victim: str) -> None:
    nodes = Nodes()

    async def scenario() -> None:
        async with nodes.copy() as copy:
            copying = asyncio.ensure_future(copy.precopy())
            await asyncio.sleep(1)
            if victim == "disk":
                nodes.target.free_bytes = BLOCK_BYTES
            else:
                nodes.box(victim).kill()
                nodes.box(victim).start()
            with pytest.raises((Unavailable, FailedPrecondition), match=r"lost the connection|No space left"):
                await copying
        await asyncio.sleep(10)
        assert not nodes.target.content

    nodes.play(scenario)
