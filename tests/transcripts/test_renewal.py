"""`service restart --renew-anon-volumes`, from the CLI to a simulated node."""

import json

from tests.transcripts.terminal import run

RENEW = "swarmpy service restart --renew-anon-volumes blog_web"


async def deploy(terminal, image):
    web = {"image": image, "volumes": ["/html", "content:/html/content"]}
    project = {"services": {"web": web}, "volumes": {"content": None}}
    (terminal.folder / "compose.yaml").write_text(json.dumps(project))
    await terminal.type("swarmpy stack deploy -c compose.yaml blog")


def starts(terminal):
    """Return how many tasks have started on the content of the unnamed volume, and of the named one."""
    content = terminal.sim.machines["m1"].volumes.content
    [unnamed] = [name for name in content if name.startswith("blog_web.")]
    return content[unnamed].count(b"row\n"), content["blog_content"].count(b"row\n")


def test_command_waits_for_the_new_task_after_a_completed_update(tmp_path):
    async def script(terminal):
        for image in ("web:1", "web:2"):
            await deploy(terminal, image)
        said = await terminal.type(RENEW)
        assert "swarmpy snapshot restore" in said
        assert "not stable" not in said
        assert starts(terminal) == (1, 3)

    run(tmp_path, script)


def test_nothing_is_emptied_without_a_snapshot(tmp_path):
    async def script(terminal):
        await deploy(terminal, "web:1")
        await terminal.type("swarmpy snapshot configure --exclude 'blog_web.*'")
        assert "Nothing was renewed" in await terminal.type(RENEW, 1)
        await deploy(terminal, "web:1")
        assert starts(terminal) == (2, 2)

    run(tmp_path, script)
