"""`swarmpy notify` against the API, with Apprise and a local receiver."""

import asyncio
import io
import json

import pytest
from msgspec.structs import replace

from swarmpy.cli.main import main
from swarmpy.state.changes import Put
from tests.webhook import TOKEN, Webhook, serving

pytestmark = pytest.mark.slow


@pytest.fixture
def notify(rig, capfd, caplog):
    caplog.set_level("DEBUG", "swarmpy")

    async def run(*words):
        code = await asyncio.to_thread(main, ["-H", f"unix://{rig.socket}", "notify", *words])
        text = "".join(capfd.readouterr())
        assert TOKEN not in text + caplog.text
        return code, text

    return run


async def test_add_test_list_and_remove(rig, notify, tmp_path, monkeypatch):
    with serving(Webhook("127.0.0.1")) as hook:
        (tmp_path / "url").write_text(f"{hook.url}\n")
        assert (await notify("add", "--url-file", str(tmp_path / "url")))[1].startswith("json\n")
        monkeypatch.setattr("sys.stdin", io.TextIOWrapper(io.BytesIO(hook.url.encode())))
        assert "the receiver json already has this URL" in (await notify("add", "-"))[1]
        assert await notify("test") == (0, "json: sent\n")
        hook.status = 500
        code, text = await notify("test", "json")
    assert (code, "cannot notify json: the receiver answered with HTTP status 500" in text) == (1, True)
    assert [message["title"] for message in hook.messages] == ["Test", "Test"]
    [stored] = rig.control.current.receivers
    assert TOKEN not in repr(rig.control.commands)
    rig.control.evolve([Put(replace(stored, failures=2, error="no answer"))])
    row = json.loads((await notify("ls", "--format", "json"))[1])
    assert (row["Name"], row["Service"], row["Status"], row["Error"]) == (
        "json",
        "JSON",
        "failing",
        "no answer",
    )
    for path in ("receivers", "summary", "doctor"):
        reply = json.dumps((await rig.call("GET", f"/swarmpy/v1/{path}"))[1])
        assert ("no answer" in reply, TOKEN in reply) == (True, False)
    assert await notify("rm", "json") == (0, "json\n")
    assert not len(rig.control.current.receivers)


URL = f"json://127.0.0.1:9/{TOKEN}"


@pytest.mark.parametrize(
    ("words", "error"),
    [
        (["add"], "give the URL in one way"),
        (["add", f"{URL} {URL}"], "give one URL"),
        (["add", "--url-file", URL], "cannot read the file"),
        (["rm", URL], "not by URL"),
        (["rm", "other"], "other not found"),
        (["test"], "there is no receiver"),
    ],
)
async def test_bad_input_changes_nothing_and_repeats_no_url(rig, notify, words, error):
    code, text = await notify(*words)
    assert (code, error in text) == (1, True), text
    assert not len(rig.control.current.receivers)
