"""How often repositories are polled, and what a poll writes."""

import pytest
from msgspec.structs import replace

from swarmpy.features.git.plan import admission, polls, previews
from swarmpy.features.git.plan.remotes import Listing
from swarmpy.model import commands as c
from swarmpy.model.objects import GitRepository
from swarmpy.model.specs import SECOND
from swarmpy.state.changes import Put
from tests.features.git.plan_harness import Harness


def polled(stacks=1, **settings):
    h = Harness(**settings)
    h.poll("a", cart="1")
    shop = h.state.follows["shop"]
    h.put(*(Put(replace(shop, id=f"site{number}")) for number in range(1, stacks)))
    h.put(Put(replace(shop, id="elsewhere", repository=GitRepository(url="git@other.test:a.git"))))
    return h


def waits(h, *listings, took=0):
    """Return the seconds until each stack's next poll, after these of the shop."""
    last = polls.Poll(h.now)
    for listing in listings:
        last = last.followed_by(h.now, listing, has_tags=True, took=took * SECOND)
    known = {one.id: polls.Poll(h.now) for one in h.state.follows} | {"shop": last}
    return {stack: (at - h.now) / SECOND for stack, at in polls.schedule(h.state, known, 0).items()}


@pytest.mark.parametrize(("stacks", "seconds"), [(1, 10), (10, 10), (25, 25), (250, 60)])
def test_a_server_gets_about_one_poll_a_second(stacks, seconds):
    found = waits(polled(stacks))
    assert (found.pop("elsewhere"), set(found.values())) == (10, {seconds})


@pytest.mark.parametrize("seconds", [5, 61, 3600])
def test_a_chosen_interval_is_kept(seconds):
    assert (
        waits(polled(25, interval=seconds * SECOND), Listing(error="timed out"), took=20)["shop"] == seconds
    )


@pytest.mark.parametrize(("took", "seconds"), [(2, 10), (3, 15), (12, 60), (100, 160)])
def test_slow_polls_do_not_run_back_to_back(took, seconds):
    found = waits(polled(2), Listing(), took=took)
    assert (found["shop"], found["site1"]) == (seconds, 10)


def test_errors_slow_one_stack_down_and_a_rate_limit_all_of_its_server():
    h = polled(2)
    down, limited = Listing(error="timed out"), Listing(error="429", throttled=True)
    assert [waits(h, *[down] * count)["shop"] for count in (1, 2, 3, 99)] == [20, 40, 60, 60]
    assert waits(h, down)["site1"] == 10
    assert waits(h, limited, limited) == {"shop": 120, "site1": 120, "elsewhere": 10}
    assert waits(h, *[limited] * 99)["shop"] == 600
    assert waits(h, limited, Listing())["shop"] == 10


def test_a_new_leader_spreads_its_first_polls():
    h = polled(30)
    began = h.now + 3600 * SECOND
    due = polls.schedule(h.state, {}, began)
    del due["elsewhere"]
    assert sorted(due.values()) == [began + number * SECOND for number in range(30)]


def test_a_webhook_only_moves_the_next_poll_forward():
    h = polled()
    at = h.state.follows["shop"].polled_at
    h.submit(c.RequestPoll(stack="shop"))
    assert polls.schedule(h.state, {}, 0)["shop"] == at + polls.REQUEST_DELAY
    assert len(h.builds()) == 1


def test_registries_are_still_asked_once_a_minute():
    h = polled()
    last = polls.Poll(h.now, tags_at=h.now)
    asked = [polls.needs_tags(h.now + wait * SECOND, h.state.follows["shop"], last) for wait in (10, 60)]
    assert asked == [False, True]


def test_only_a_poll_that_finds_something_is_recorded():
    h = polled()
    heads = {"main": "a", "feature/cart": "1"}

    def is_news(wait=SECOND, **fields):
        command = c.RecordPoll(**{"stack": "shop", "at": h.now + wait, "heads": heads} | fields)
        return admission.is_news(command.at, h.state, command)

    assert not is_news()
    assert is_news(heads=heads | {"main": "b"})
    assert is_news(heads={"main": "a"})
    assert is_news(error="timed out")
    assert is_news(previews.LIFETIME)
    h.poll(error="timed out")
    assert (is_news(error="timed out"), is_news()) == (False, True)
