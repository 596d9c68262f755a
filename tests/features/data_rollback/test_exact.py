"""An ID, or a time that a listing shows, means exactly that snapshot. The real CLI, in virtual time."""

import asyncio
import re

from swarmpy.features.snapshots.leader.capture import Capture
from swarmpy.features.snapshots.plan import selection
from tests.features.clones.scripted import run

TIME = r"\d{4}-\d\d-\d\dT[\d:]{8}Z"


async def take(cluster, text, monkeypatch=None, without=()):
    """Take a snapshot of the cluster that postpones some volumes, as a scheduled one does, and return its ID."""
    cluster.write(text)
    await asyncio.sleep(5)
    if not without:
        return (await cluster.cli("snapshot create -q")).strip()[:12]
    select = selection.select

    def postponing(*arguments, **options):
        chosen = select(*arguments, **options)
        selection.postpone(chosen, {key: 3600 * 10**9 for key in chosen.volumes if key[0] in without}, set())
        return chosen

    with monkeypatch.context() as patch:
        patch.setattr(selection, "select", postponing)
        return (await cluster.cli("snapshot create -q")).strip()[:12]


async def listed(cluster, flags="--stack shop"):
    output = await cluster.cli(f"snapshot ls {flags} --format '{{{{.ID}}}} {{{{.Time}}}}'")
    return {line[:12]: line.split()[1] for line in output.splitlines()}


def test_an_id_never_gives_the_data_of_another_snapshot(monkeypatch, tmp_path):
    async def script(cluster):
        await cluster.deploy("shop")
        before = await take(cluster, b"one")
        lacking = await take(cluster, b"two", monkeypatch, without=("shop_data", "shop_uploads"))
        partial = await take(cluster, b"three", monkeypatch, without=("shop_uploads",))
        after = await take(cluster, b"four")
        rows = await listed(cluster)
        assert list(rows)[-3:] == [before, partial, after]
        for at in (lacking, partial, rows[partial]):
            for command in (
                f"stack rollback -q --data --at {at} shop",
                f"stack rollback -q --data --at {at} shop shop_uploads",
                f"stack clone -q --at {at} shop staging",
            ):
                refusal = await cluster.cli(command, code=1)
                assert re.findall(r"--at (\w{12})", refusal) == [before, after]
        refusal = await cluster.cli(f"cp --at {partial} shop_web:/uploads/logo.png {tmp_path}", code=1)
        assert re.findall(r"--at (\w{12})", refusal) == [before, after], refusal
        assert cluster.content("shop") == {"data": b"four", "uploads": b"four"}
        await cluster.cli(f"stack rollback -q --data --at {partial} shop shop_data")
        assert cluster.content("shop") == {"data": b"three", "uploads": b"four"}

    run(script)


def test_all_commands_show_one_time_and_that_selects_the_snapshot(monkeypatch):
    save = Capture._save_groups

    async def slowly(*arguments):
        await asyncio.sleep(3)
        await save(*arguments)

    monkeypatch.setattr(Capture, "_save_groups", slowly)

    async def script(cluster):
        await cluster.deploy("shop")
        key = await take(cluster, b"one")
        await take(cluster, b"two")
        cluster.write(b"replaced")
        time = (await listed(cluster))[key]
        assert (await listed(cluster, ""))[key] == time
        for command in (
            f"snapshot restore --at {time} --as shop_copy shop_data",
            f"stack clone --at {time} shop staging",
            f"stack rollback --data --at {time} shop",
        ):
            assert set(re.findall(TIME, await cluster.cli(command))) == {time}
        assert set(cluster.content("shop").values()) == {b"one"}
        *_, time = (await listed(cluster)).values()
        await cluster.cli(f"stack rollback -q --data --at {time} --to 1 shop")
        assert cluster.content("shop")["data"] == b"replaced"

    run(script)
