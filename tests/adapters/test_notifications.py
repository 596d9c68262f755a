"""Apprise in its child process, against a receiver on the loopback interface."""

import asyncio
import os
import threading
from pathlib import Path

import pytest
import requests

from swarmpy.adapters.notifications import child
from swarmpy.adapters.notifications.messenger import CHILD, AppriseMessenger
from swarmpy.model.objects import Notification
from swarmpy.plan.notifications.messages import plain
from swarmpy.ports.notifications import NotificationError
from swarmpy.sim.fakes.notifications import SimMessenger
from tests.webhook import TOKEN, Webhook, serving

pytestmark = [pytest.mark.slow, pytest.mark.filterwarnings("ignore:.imghdr. is deprecated")]  # in Apprise

MESSAGE = Notification(title="Down: node w1", body="one\ntwo", level="failure")
NAME = "<b>x</b> *a_b* [c](//d) @here <!channel>"


@pytest.fixture
def hook():
    with serving(Webhook("127.0.0.1")) as server:
        yield server


@pytest.mark.parametrize("kind", [AppriseMessenger, SimMessenger])
async def test_check_names_the_service_and_sends_nothing(kind, hook):
    assert await kind().check(hook.url) == "JSON"
    with pytest.raises(NotificationError, match="does not accept this URL") as error:
        await kind().check(f"http://{hook.address}/{TOKEN}")
    assert TOKEN not in str(error.value)
    assert not hook.bodies


async def test_a_message_arrives_and_no_command_line_or_environment_has_the_url(hook):
    hook.answering.clear()
    sending = asyncio.ensure_future(AppriseMessenger(120).send(hook.url, MESSAGE))
    await asyncio.to_thread(hook.asked.wait, 120)
    children = [
        pid for task in Path("/proc/self/task").iterdir() for pid in (task / "children").read_text().split()
    ]
    seen = b"".join(
        Path(f"/proc/{pid}/{name}").read_bytes() for pid in children for name in ("cmdline", "environ")
    )
    hook.answering.set()
    await sending
    assert (CHILD.encode() in seen, TOKEN.encode() in seen) == (True, False)
    assert (
        hook.messages[0].items()
        >= {"title": "Down: node w1", "message": "one\ntwo", "type": "failure"}.items()
    )


async def test_a_receiver_that_never_answers_is_given_up(hook):
    hook.answering.clear()
    with pytest.raises(NotificationError, match="no answer within 1 s"):
        await AppriseMessenger(1).send(f"{hook.url}?rto=600", MESSAGE)


def send(url, text="text"):
    return child.serve(
        {"url": url, "title": plain(text), "body": plain(text), "level": "info", "parent": os.getppid()}
    )


def test_errors_give_the_reason_but_no_part_of_the_url(hook):
    hook.status = 403
    assert send(hook.url) == {"error": "the receiver answered with HTTP status 403"}
    hook.answering.clear()
    assert send(f"{hook.url}?rto=0.1") == {"error": "cannot connect to the receiver, or it does not answer"}


@pytest.mark.full
def test_an_answer_that_takes_some_seconds_counts(hook):
    hook.answering.clear()
    threading.Timer(6, hook.answering.set).start()
    assert send(hook.url) == {"service": "JSON"}


def test_nothing_is_sent_for_a_daemon_that_has_stopped(hook):
    reply = child.serve({"url": hook.url, "title": "", "body": "text", "level": "info", "parent": -1})
    assert (reply, hook.bodies) == ({"error": "the daemon has stopped"}, [])


@pytest.mark.parametrize(
    ("url", "forbidden"),
    [
        ("json://{}/?format=html", ["<b>"]),
        ("json://{}/?format=markdown", [" *a_b*"]),
        ("mmost://{}/token", [" *a_b*"]),
        ("slack://T1/B2/C3", ["<", '"mrkdwn": true']),
        (f"discord://{'1' * 24}/{'a' * 64}", [" *a_b*"]),
        (f"discord://{'1' * 24}/{'a' * 64}?format=markdown", []),
        ("tgram://123456789:abcdefg_hijklmnop/12345", ["<b>x"]),
        ("ntfy://{}/topic?mode=private", []),
    ],
)
def test_names_stay_text(url, forbidden, hook, monkeypatch):
    """Requests for services with a fixed address go to the local receiver."""
    monkeypatch.setenv("https_proxy", f"http://{hook.address}")  # for any that is missed below
    original = requests.Session.request
    monkeypatch.setattr(
        requests.Session,
        "request",
        lambda self, method, url, **more: original(self, method, f"http://{hook.address}/", **more),
    )
    send(url.format(hook.address), NAME)
    [message] = hook.messages
    if url.startswith("json"):
        del message["title"]  # a field of its own, which has no format
    sent = repr(message).replace("'", '"').replace("True", "true")
    assert "channel" in sent
    assert not [text for text in (*forbidden, "@here", "<!channel", "](") if text in sent], sent
