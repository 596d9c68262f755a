"""Old copies of a volume never block a move, a restore or an import, and no write in one is lost."""

import asyncio
import re

import pytest

from tests.transcripts.terminal import run

UNIQUE = b"a write that exists nowhere else\n"
SOURCES = {"data": "src=data", "/srv/data": "type=bind,src=/srv/data"}


class Site:
    """The service `db` may run on w1 and w2. Its data is on w2 at first."""

    def __init__(self, terminal, source="data"):
        self.type = terminal.type
        self.terminal = terminal
        self.source = source

    def disk(self, node):
        return self.terminal.sim.machines[node].volumes.disk_of(self.source)

    def nodes(self):
        state = self.terminal.state
        running = (task for task in state.tasks if task.desired.name == task.status.state.name == "RUNNING")
        return [state.nodes[task.node_id].hostname for task in running]

    async def wait_until_on(self, node):
        for _ in range(90):
            if self.nodes() == [node]:
                return await asyncio.sleep(3)
            await asyncio.sleep(2)
        pytest.fail(await self.type("swarmpy volume ls") + await self.type("swarmpy status", None))

    async def set(self, node, availability):
        await self.type(f"swarmpy node update --availability {availability} {node}")

    async def deploy(self, flags=""):
        await self.set("w1", "pause")
        mount = f"--mount {SOURCES[self.source]},dst=/data"
        await self.type(
            f"swarmpy service create --name db --constraint node.role==worker {flags} {mount} db:1"
        )
        await self.set("w1", "active")
        self.disk("w2")[self.source] = b"first\n"
        await self.type("swarmpy snapshot create")

    async def lose(self, node):
        self.terminal.sim.machines[node].kill(power=True)
        await asyncio.sleep(90)

    async def bring_back(self, node):
        self.terminal.sim.machines[node].start()
        await asyncio.sleep(30)

    async def leave_w2(self, how):
        """Bring the task to w1, and leave an old copy on w2."""
        await self.deploy("--volume-affinity preferred" if how == "failover" else "")
        if how == "drain":
            await self.set("w2", "drain")
            await self.wait_until_on("w1")
            await self.set("w2", "active")
        elif how == "move":
            await self.type("swarmpy volume move data --to w1")
        else:
            await self.lose("w2")
            if how != "failover":
                await self.type("swarmpy snapshot restore --from w2")
            await self.wait_until_on("w1")
            if how == "rejoined":
                await self.type("swarmpy volume rm --force --node w2 data")  # as after 'node rm', no record
            await self.bring_back("w2")
        if how == "failover":
            await self.type("swarmpy service update --volume-affinity auto db")
        self.disk("w2")[self.source] = UNIQUE
        self.disk("w1")[self.source] = b"current\n"
        await self.type("swarmpy snapshot create", None)

    async def check_replaced(self, said):
        """The task has the current data, and the output leads to the old copy."""
        await self.wait_until_on("w2")
        assert self.disk("w2")[self.source].startswith(b"current\n")
        if found := re.search(r"swarmpy snapshot restore .*--as (\S+) .*", said):
            await self.type(found[0])
        else:
            found = re.search(r"is now the volume (\S+)", said)
        assert found, said
        machines = self.terminal.sim.machines.values()
        assert UNIQUE in [machine.volumes.content.get(found[1]) for machine in machines]
        assert self.nodes() == ["w2"]


@pytest.mark.parametrize(
    ("how", "source"),
    [*((how, "data") for how in ("drain", "failover", "restore", "rejoined")), ("restore", "/srv/data")],
)
def test_printed_restore_of_a_lost_node_replaces_an_old_copy(tmp_path, how, source):
    async def script(terminal):
        site = Site(terminal, source)
        await site.leave_w2(how)
        await site.lose("w1")
        command = "swarmpy snapshot restore --from w1"
        assert f"'{command}'" in await site.type("swarmpy status", None)
        await site.check_replaced(await site.type(command))

    run(tmp_path, script, workers=2)


@pytest.mark.parametrize("setting", ["", "--disable", "--exclude data"])
@pytest.mark.parametrize("how", ["failover", "rejoined"])
def test_move_keeps_an_old_copy_in_a_snapshot_or_else_under_another_name(tmp_path, how, setting):
    async def script(terminal):
        site = Site(terminal)
        await site.leave_w2(how)
        if setting:
            await site.type(f"swarmpy snapshot configure {setting}")
        source = "--node w1 " if how == "rejoined" else ""
        said = await site.type(f"swarmpy volume move {source}data --to w2")
        assert ("is now the volume data-old-" in said) == bool(setting)
        await site.check_replaced(said)

    run(tmp_path, script, workers=2)


def test_drain_replaces_the_copy_of_a_move_whose_target_was_lost(tmp_path):
    async def script(terminal):
        site = Site(terminal)
        await site.leave_w2("move")
        await site.lose("w1")
        await site.type("swarmpy service update -d --constraint-rm node.role==worker db")
        await site.type("swarmpy snapshot restore --from w1")
        await site.wait_until_on("m1")
        assert site.disk("w2")["data"] == UNIQUE, "a node without an old copy comes first"
        await site.set("m1", "drain")
        await site.wait_until_on("w2")
        [kept] = (one for one in terminal.state.snapshots if one.is_of_replaced_data)
        await site.check_replaced(f"swarmpy snapshot restore --at {kept.id} --from w2 --as old data")

    run(tmp_path, script, workers=2)


def test_status_lists_the_old_copy_that_a_drain_has_renamed_until_its_command_removes_it(tmp_path):
    async def script(terminal):
        site = Site(terminal)
        await site.leave_w2("failover")
        await site.type("swarmpy snapshot configure --disable")
        await site.set("w1", "drain")
        await site.wait_until_on("w2")
        said = " ".join((await site.type("swarmpy status", None)).split())
        found = re.search(r"Old copy kept .*?'(swarmpy volume rm .*? (data-old-\S+))'", said)
        assert site.disk("w2")[found[2]] == UNIQUE
        await site.type(found[1])
        assert list(site.disk("w2")) == ["data"]
        assert "Old copy kept" not in await site.type("swarmpy status", None)

    run(tmp_path, script, workers=2)


def test_source_of_a_move_is_replaced_without_a_snapshot_while_its_data_lives_on(tmp_path):
    async def script(terminal):
        site = Site(terminal)
        await site.leave_w2("move")
        assert "snapshot" not in await site.type("swarmpy volume move data --to w2")
        assert list(site.disk("w2")) == ["data"]

    run(tmp_path, script, workers=2)


@pytest.mark.parametrize("how", ["move", "failover"])
def test_replaced_data_that_stays_on_its_node_returns_after_the_volume_has_left(tmp_path, how):
    async def script(terminal):
        site = Site(terminal)
        await site.deploy("--volume-affinity preferred" if how == "failover" else "")
        await site.type("swarmpy snapshot configure --disable")
        site.disk("w2")["data"] = UNIQUE
        (tmp_path / "data.tar").write_bytes(b"current\n")
        said = await site.type("swarmpy volume import --overwrite --stop data data.tar")
        undo = re.search("earlier data back: (.*)", said)[1]
        if how == "move":
            await site.type("swarmpy volume move data --to w1")
            assert "the only copy of snapshot" in await site.type("swarmpy volume rm --node w2 data", 1)
        else:
            await site.lose("w2")
            await site.wait_until_on("w1")
            await site.bring_back("w2")
        site.disk("w1")["data"] = b"later\n"
        await site.type(re.search("run '(.*?)'", await site.type(undo, 1))[1])
        await site.wait_until_on("w2")
        said = await site.type(undo)
        assert site.disk("w2")["data"].startswith(UNIQUE)
        if how == "move":
            await site.type(re.search("earlier data back: (.*)", said)[1])
        assert site.disk("w2" if how == "move" else "w1")["data"].startswith(b"later\n")

    run(tmp_path, script, workers=2)


def test_old_copy_is_no_restore_point_of_its_stack(tmp_path):
    async def script(terminal):
        site = Site(terminal)
        await site.leave_w2("restore")
        await site.type("swarmpy service update --label-add com.docker.stack.namespace=shop db")
        said = await site.type("swarmpy volume move data --to w2")
        listing = await site.type("swarmpy snapshot ls --stack shop")
        assert re.search(r"--at (\w+)", said)[1] not in listing
        assert len(listing.splitlines()) > 1

    run(tmp_path, script, workers=2)


def test_import_replaces_an_old_copy(tmp_path):
    async def script(terminal):
        site = Site(terminal)
        await site.leave_w2("move")
        await site.lose("w1")
        (tmp_path / "data.tar").write_bytes(b"current\n")
        await site.check_replaced(await site.type("swarmpy volume import --node w2 data data.tar"))

    run(tmp_path, script, workers=2)


def test_move_that_keeps_failing_is_a_problem_and_spares_a_volume_that_a_user_made(tmp_path):
    async def script(terminal):
        site = Site(terminal)
        await site.deploy()
        site.disk("w1")["data"] = UNIQUE
        await site.set("w2", "drain")
        await asyncio.sleep(30)
        keys = set()
        for _ in range(3):
            said = await site.type("swarmpy status", None)
            assert "node w1 has a volume data that is not empty" in " ".join(said.split())
            keys.add(said.count("Volume not moved"))
            await asyncio.sleep(20)
        assert (keys, site.nodes(), site.disk("w1")) == ({1}, ["w2"], {"data": UNIQUE})
        await site.type("swarmpy volume rm --force --node w1 data")
        await site.wait_until_on("w1")
        assert "Volume not moved" not in await site.type("swarmpy status", None)

    run(tmp_path, script, workers=2)
