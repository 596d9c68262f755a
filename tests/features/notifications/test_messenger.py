"""Apprise in its child process, against a receiver on the loopback interface."""

import asyncio
import os
import threading
from pathlib import Path

import pytest
import requests

from swarmpy.features.notifications.adapter import child
from swarmpy.features.notifications.adapter.messenger import CHILD, AppriseMessenger
from swarmpy.features.notifications.plan.messages import MAX_BODY, MAX_TITLE, plain
from swarmpy.features.notifications.port import NotificationError
from swarmpy.model.objects import Notification
from swarmpy.sim.fakes.notifications import SimMessenger
from tests.webhook import TOKEN, Webhook, serving

pytestmark = [pytest.mark.slow, pytest.mark.filterwarnings("ignore:.imghdr. is deprecated")]  # in Apprise

MESSAGE = Notification(title="Down: node w1", body="one\ntwo", level="failure")
NAME = "<b>x</b> *a_b* [c](//d) @here <!channel>"


@pytest.fixture
def hook():
    with serving(Webhook("127.0.0.1")) as server:
        yield server


@pytest.fixture
def redirected(hook, monkeypatch):
    """Requests for services with a fixed address go to the local receiver."""
    monkeypatch.setenv("https_proxy", f"http://{hook.address}")  # for any that is missed below
    original = requests.Session.request
    monkeypatch.setattr(
        requests.Session,
        "request",
        lambda self, method, url, **more: original(self, method, f"http://{hook.address}/", **more),
    )
    return hook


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
def test_names_stay_text(url, forbidden, redirected):
    hook = redirected
    send(url.format(hook.address), NAME)
    [message] = hook.messages
    if url.startswith("json"):
        del message["title"]  # a field of its own, which has no format
    sent = repr(message).replace("'", '"').replace("True", "true")
    assert "channel" in sent
    assert not [text for text in (*forbidden, "@here", "<!channel", "](") if text in sent], sent


ORIGIN = "swarmpy cluster 3vdz2zd1uh92, 2026-12-26 15:40:12 UTC"


def longest(text):
    return (text * MAX_TITLE)[:MAX_TITLE], f"{(text * MAX_BODY)[:MAX_BODY]}\n{ORIGIN}"


@pytest.mark.parametrize(
    ("url", "field", "limit"),
    [
        (f"discord://{'1' * 24}/{'a' * 64}", "content", 2000),
        ("mmost://{}/token", "text", 4000),
        ("tgram://123456789:abcdefg_hijklmnop/12345", "text", 4096),
    ],
)
@pytest.mark.parametrize("text", ["_*", "<&", "\N{FIRE}"])
def test_the_longest_message_fits_after_escaping_and_names_its_cluster(url, field, limit, text, redirected):
    title, body = longest(text)
    request = {"title": title, "body": body, "level": "failure", "parent": os.getppid()}
    child.serve({"url": url.format(redirected.address), **request})
    [message] = redirected.messages
    assert len(message[field].encode("utf-16-le")) // 2 <= limit
    assert message[field].endswith("UTC")


def test_a_fitted_message_is_within_the_limits_of_every_service():
    """Apprise has to cut nothing. Services whose limits depend on the URL get no instance here."""
    from apprise import NotifyBase
    from apprise.conversion import convert_between
    from apprise.manager_plugins import NotificationManager

    checked = 0
    for plugin in NotificationManager().plugins():
        names = ("body_maxlen", "title_maxlen", "overflow_amalgamate_title", "notify_format", "service_name")
        limits = {name: getattr(plugin, name) for name in names}
        if any(isinstance(value, property) for value in limits.values()):
            continue
        target = type("Target", (NotifyBase,), limits)()
        form = "markdown" if child._needs_escaping(target) else target.resolve_format("text")
        title, body = (convert_between("text", form, part) for part in child.fit(target, *longest("a_<")))
        if target.title_maxlen <= 0:
            title, body = "", f"<b>{title}</b><br />\r\n{body}"
        sent = target._apply_overflow(body, title, "truncate")
        assert sent == [{"title": title.strip(), "body": body.rstrip()}], plugin
        checked += 1
    assert checked > 80
