"""Which services keep their digest in `stack deploy` when their tag has moved."""

import re
import shlex

import pytest
from msgspec.structs import replace

from swarmpy.cli.commands.service import image_registry
from swarmpy.state.changes import Put
from tests.cli.in_thread import run_in_thread
from tests.features.stacks.api_harness import finish, stack
from tests.features.stacks.deploy_command import deploy

__all__ = ["deploy"]

OLD, NEW = (f"sha256:{digit * 64}" for digit in "12")
DATA = 'volumes: ["data:/data"]'
PGDATA = 'volumes: ["data:/var/lib/postgresql/data"]'


class Shop:
    """The stack `shop`, and a registry that has one digest for every tag, or none if it is down."""

    def __init__(self, rig, file):
        self.rig = rig
        self.file = file
        self.newest = OLD

    def look_up(self, _client, image, *_):
        if not self.newest:
            return None
        pinned = image if "@" in image else f"{image}@{self.newest}"
        return pinned, [{"OS": "linux"}] * (1 if pinned.endswith(OLD) else 2)

    async def up(self, *flags, image="postgres", keys=DATA, other="", code=0):
        self.file.write_text(
            f'services:\n  db: {{image: "{image}", {keys}}}\n  {other}\nvolumes: {{data: {{}}}}\n'
        )
        status, output = await stack(self.rig, "deploy", "-d", "-c", str(self.file), *flags, "shop")
        assert status == code, output
        await finish(self.rig, 3)
        return output

    def digest(self, name="shop_db"):
        service = self.rig.control.current.service_named(name)
        return service.view.task_template.container.image.partition("@")[2]


@pytest.fixture
def shop(rig, deploy, tmp_path, monkeypatch):
    found = Shop(rig, tmp_path / "compose.yaml")
    monkeypatch.setattr(image_registry, "lookup_digest", found.look_up)
    return found


@pytest.mark.parametrize(
    ("image", "keys", "expected"),
    [
        ("postgres", DATA, OLD),
        ("getmeili/meilisearch:v1", DATA, OLD),
        ("postgres", "", NEW),
        ("postgres", f"{DATA}, pull_policy: always", NEW),
        ("pgautoupgrade/pgautoupgrade", PGDATA, OLD),
        ("wiki", f'{PGDATA}, x-routes: ["shop.test,port=80,tls=off"]', NEW),
        ("wiki", DATA, NEW),
        ("wiki", "pull_policy: missing", OLD),
        ("wiki", "pull_policy: never", OLD),
    ],
)
async def test_who_keeps_its_digest(shop, image, keys, expected):
    await shop.up(image=image, keys=keys)
    shop.newest = NEW
    output = await shop.up(image=image, keys=keys)
    assert shop.digest() == expected
    assert (NEW in output, "is up to date" in output) == (expected == OLD, expected == OLD)


async def test_it_keeps_it_through_other_changes_while_the_rest_follows(shop):
    other = "dump: {image: postgres}"
    assert "newer" not in await shop.up(other=other)
    shop.newest = NEW
    changed = {"image": "postgres:latest", "keys": f"{DATA}, hostname: db", "other": other}
    assert "it keeps its image, because it is a database" in await shop.up("--plan", **changed)
    await shop.up("--atomic", **changed)
    assert (shop.digest(), shop.digest("shop_dump")) == (OLD, NEW)


@pytest.mark.parametrize(
    ("image", "keys"),
    [
        ("own", "volumes_from: [db], volumes: [/cache]"),
        ("own", "volumes: ['data:/var/lib/postgresql/data:ro', /cache]"),
        ("postgres", "volumes: ['data:/var/lib/postgresql/data', /cache]"),
    ],
)
async def test_a_sidecar_on_a_databases_directory_follows_its_tag(shop, image, keys):
    stack_keys = {"image": image, "keys": PGDATA, "other": f"backup: {{image: backup, {keys}}}"}
    await shop.up(**stack_keys)
    shop.newest = NEW
    await shop.up(**stack_keys)
    assert (shop.digest(), shop.digest("shop_backup")) == (OLD, NEW)


async def test_the_advice_takes_the_newer_image_for_good(shop, rig):
    await shop.up()
    shop.newest = NEW
    [advice] = re.findall(r"run 'swarmpy (.*?)'", await shop.up())
    result = await run_in_thread("-H", f"unix://{rig.socket}", *shlex.split(advice), "--detach")
    assert result.code == 0, result.err
    await finish(rig, 3)
    assert (await shop.up(), shop.digest()) == ("Stack shop is up to date\n", NEW)


@pytest.mark.parametrize(
    ("first", "second", "expected"),
    [
        ({}, {}, OLD),
        ({}, {"image": "postgres:18"}, NEW),
        ({}, {"keys": f"{DATA}, pull_policy: always"}, NEW),
        ({"keys": ""}, {}, NEW),
        ({"image": "own", "keys": PGDATA}, {"image": "own", "keys": PGDATA}, OLD),
        ({"image": "wiki"}, {"image": "wiki"}, NEW),
        ({"image": "wiki"}, {"image": "wiki", "keys": f"{DATA}, pull_policy: missing"}, OLD),
    ],
)
async def test_its_data_remembers_the_digest_after_stack_rm(shop, rig, first, second, expected):
    await shop.up(**first)
    rig.control.evolve([Put(replace(task, volumes_surveyed=True)) for task in rig.control.current.tasks])
    await finish(rig, 3)
    assert (await stack(rig, "rm", "--detach", "shop"))[0] == 0
    await finish(rig, 3)
    shop.newest = NEW
    output = await shop.up(**second)
    assert (shop.digest(), "now has a newer one" in output) == (expected, expected == OLD)


async def test_it_keeps_it_while_it_has_no_replicas(shop):
    await shop.up()
    await shop.up(keys=f"{DATA}, deploy: {{replicas: 0}}")
    shop.newest = NEW
    await shop.up()
    assert shop.digest() == OLD


@pytest.mark.parametrize("image", ["postgres:18", f"postgres@{NEW}"])
async def test_another_tag_or_a_digest_in_the_file_applies(shop, image):
    await shop.up()
    shop.newest = NEW
    await shop.up(image=image)
    assert shop.digest() == NEW


@pytest.mark.parametrize(("other", "code"), [("", 0), ("dump: {image: postgres}", 1)])
async def test_it_needs_no_registry(shop, other, code):
    await shop.up(other=other)
    shop.newest = ""
    assert ("cannot look up" in await shop.up("--atomic", other=other, code=code)) == bool(code)
