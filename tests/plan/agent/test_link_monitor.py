"""Detection of running containers that lost a link, without false positives during transitions."""

from dataclasses import replace

import msgspec
import pytest
from hypothesis import given
from hypothesis import strategies as st

from swarmpy.model.lifecycle import TaskState
from swarmpy.model.messages import AssignedTask
from swarmpy.model.network.dataplane import Link, ObservedLink, VethPort
from swarmpy.model.objects import Attachment, TaskStatus
from swarmpy.plan.agent.tasks import link_monitor as p
from swarmpy.plan.agent.tasks.model import LocalTask

NETS = ("blue", "red")


def local(state: TaskState = TaskState.RUNNING, *, networks: tuple[str, ...] = ("blue",)) -> LocalTask:
    one = AssignedTask(
        id="t", service_id="s", service_name="web", slot=1, node_id="n1", template="{}", endpoint="{}",
        desired=TaskState.RUNNING, networks=tuple(Attachment(network_id=key) for key in networks),
    )  # fmt: skip
    return LocalTask(assigned=one, status=TaskStatus(state=state))


def links(*plugged: str, network: str = "blue", whole: bool = True) -> dict[str, ObservedLink]:
    link = Link(network, 4097, 1450, "192.0.2.1")
    plugs = {item: VethPort(item, network, "02:00:00:00:00:01", 1450, "t") for item in plugged}
    return {network: ObservedLink(network, link if whole else None, plugs=plugs)}


def link_state(*plugged: str, task: LocalTask | None = None, at: float = 0.0, **more: object) -> p.LinkState:
    known = {"t": task or local()}
    made = p.LinkState(known, {"t": ("e1",)}, at, links(*plugged), at)
    return replace(made, **more)  # type: ignore[arg-type]  # by name


def test_container_with_link_is_not_flagged() -> None:
    assert p.check_links(0.0, link_state("e1", "other")) == p.LinkCheck({}, {})


def test_link_is_lost_only_after_recheck() -> None:
    first = p.check_links(5.0, link_state(at=4.9))
    assert (dict(first.missing_since), first.lost) == ({("t", "blue", ("e1",)): 5.0}, {})
    soon = p.check_links(5.1, link_state(at=5.1, missing_since=first.missing_since))
    assert (soon.missing_since, soon.lost) == (first.missing_since, {}), (
        "one look may have begun before the link came"
    )
    later = link_state(at=6.5, missing_since=first.missing_since)
    assert p.check_links(6.5, later).lost == {"t": ("blue",)}
    assert p.check_links(6.5, replace(later, containers_polled_at=5.5)).lost == {}, (
        "the Engine was not asked again"
    )
    assert p.check_links(6.5, replace(later, links_polled_at=6.4)).lost == {}, "the links are those of before"


def test_reappearing_link_clears_missing_state() -> None:
    missed = {("t", "blue", ("e1",)): 0.0}
    assert p.check_links(9.0, link_state("e1", at=9.0, missing_since=missed)) == p.LinkCheck({}, {})


def test_restarted_container_is_checked_afresh() -> None:
    missed = {("t", "blue", ("e0",)): 0.0}
    assert p.check_links(9.0, link_state(at=9.0, missing_since=missed)).lost == {}


@pytest.mark.parametrize(
    "task",
    [
        msgspec.structs.replace(local(), unassigned=True),
        msgspec.structs.replace(local(), stop_reason="unhealthy container"),
        msgspec.structs.replace(
            local(), assigned=msgspec.structs.replace(local().assigned, desired=TaskState.SHUTDOWN)
        ),
        local(TaskState.FAILED),
        local(networks=()),
        local(networks=("red",)),
    ],
)
def test_stopping_or_unattached_container_is_skipped(task: LocalTask) -> None:
    assert p.check_links(0.0, link_state(task=task)).missing_since == {}


def test_damaged_or_missing_network_is_skipped() -> None:
    assert p.check_links(0.0, link_state(links=links(whole=False))).missing_since == {}
    assert p.check_links(0.0, link_state(links={})).missing_since == {}


def test_networks_are_checked_independently() -> None:
    two = local(networks=NETS)
    seen = {**links("e1"), **links(network="red")}
    state = link_state(task=two, containers={"t": ("e1", "e2")}, links=seen)
    missing = p.check_links(0.0, state).missing_since
    assert {place[1] for place in missing} == {"red"}
    none = replace(state, links={**links(), **links(network="red")})
    missing = p.check_links(0.0, none).missing_since
    assert p.check_links(
        2.0, replace(none, containers_polled_at=2.0, links_polled_at=2.0, missing_since=missing)
    ).lost == {"t": NETS}


def test_error_message_names_networks() -> None:
    assert "lost its link to network blue;" in p.link_error_message(("blue",))
    assert "lost its links to networks blue, red;" in p.link_error_message(NETS)


@given(st.lists(st.tuples(st.floats(0, 3), st.booleans(), st.booleans()), max_size=20))
def test_link_seen_within_recheck_delay_is_not_lost(looks: list[tuple[float, bool, bool]]) -> None:
    """In any order of polls, lost means that no poll in the last `RECHECK_DELAY` seconds showed the link."""
    now = had = engine_at = 0.0
    missing: dict[p.LinkKey, float] = {}
    for pause, there, asked in looks:
        now += pause
        engine_at = now if asked else engine_at
        had = now if there else had
        plugged = ("e1",) if there else ()
        verdict = p.check_links(
            now,
            replace(
                link_state(*plugged),
                containers_polled_at=engine_at,
                links_polled_at=now,
                missing_since=missing,
            ),
        )
        missing = dict(verdict.missing_since)
        if verdict.lost:
            assert had + p.RECHECK_DELAY <= now  # add as the planner does: a difference may round down
            assert engine_at > had
