"""Certificate renewal under clock skew, role changes and disk failures."""

import asyncio
import errno
import threading
from functools import partial
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from swarmpy.adapters.disk import FileDisk
from swarmpy.node.renewal import CertificateRenewer
from swarmpy.pki.certs import NodeCertificate
from swarmpy.pki.encryption import PlaintextEncryptor
from swarmpy.pki.identity import IDENTITY_FILE, NodeIdentity
from swarmpy.ports import Body, TransportError
from tests.node.cluster_harness import ClusterHarness

pytestmark = pytest.mark.slow

DAY = 24 * 3600 * 10**9


def test_manager_replaces_certificate_issued_with_clock_ahead() -> None:
    """After its clock is corrected, the manager must not be locked out by its future-dated certificate."""
    context = ClusterHarness()
    context.stage.loop.max_time = 10_000.0

    async def scenario() -> None:
        box = context.box("m1")
        box.kill()
        box.clock.jump(80 * DAY)
        box.start()
        await context.until(lambda: "node" in box.program_state and context.node("m1")._member, 60)
        await context.until(lambda: context.node("m1")._member._agent.connected, 60)
        await asyncio.sleep(10)
        wrong = context.node("m1")._member._identity.certificate
        box.clock.jump(-80 * DAY)
        assert context.view("m1").error == ""
        await context.until(
            lambda: context.node("m1")._member._identity.certificate.not_after < wrong.not_after, 100
        )

    context.run(scenario)


def test_leader_recovers_after_clock_was_briefly_ahead() -> None:
    """Its self-issued certificate must still work after a daemon restart, when another manager leads."""
    context = ClusterHarness(managers=3)
    context.stage.loop.max_time = 10_000.0

    async def scenario() -> None:
        names = ("m1", "m2", "m3")
        await context.until(lambda: any(context.box(name).is_leader() for name in names))
        leader = next(name for name in names if context.box(name).is_leader())
        box = context.box(leader)
        made = context.node(leader)._member._identity.certificate
        box.clock.jump(400 * DAY)
        await context.until(lambda: context.node(leader)._member._identity.certificate != made, 100)
        wrong = context.node(leader)._member._identity.certificate
        box.kill()
        box.clock.jump(-400 * DAY)
        await context.until(lambda: any(context.box(name).is_leader() for name in names if name != leader))
        box.start()
        await context.until(lambda: "node" in box.program_state and context.node(leader)._member, 60)
        await context.until(lambda: context.node(leader)._member._agent.connected, 60)
        await context.until(lambda: context.node(leader)._member._identity.certificate != wrong, 100)
        assert context.node(leader)._member._identity.certificate.not_after < made.not_after + DAY
        assert context.view(leader).error == ""

    context.run(scenario)


def test_worker_with_clock_ahead_does_not_renew_in_a_loop() -> None:
    """By its clock every new certificate is due at once, and each renewal costs a Raft commit."""
    context = ClusterHarness(managers=1, workers=1)
    context.stage.loop.max_time = 10_000.0

    async def scenario() -> None:
        member = context.node("w1")._member
        ask, asked = member._renewal.call_leader, []

        async def counted(method: str, body: Body) -> Body:
            asked.append(method)
            return await ask(method, body)

        member._renewal.call_leader = counted
        context.box("w1").clock.jump(80 * DAY)
        await asyncio.sleep(200)
        assert 1 <= len(asked) <= 4

    context.run(scenario)


def test_clock_far_behind_does_not_trigger_renewal() -> None:
    """As on a host without an RTC battery. The certificate would be expired once the clock is set."""
    context = ClusterHarness()
    context.stage.loop.max_time = 10_000.0

    async def scenario() -> None:
        box = context.box("m1")
        made = context.node("m1")._member._identity.certificate
        box.clock.jump(-10_000 * DAY)
        await asyncio.sleep(200)
        box.clock.jump(10_000 * DAY)
        assert context.node("m1")._member._identity.certificate == made
        assert not context.view("m1").error

    context.run(scenario)


def test_late_renewal_does_not_restore_previous_role() -> None:
    """A promoted node must not end up with a worker certificate, which other managers reject."""
    context = ClusterHarness(managers=1, workers=1)

    async def scenario() -> None:
        member = context.node("w1")._member
        ask, asked = member._renewal.call_leader, []

        async def slow(method: str, body: Body) -> Body:
            reply = await ask(method, body)
            asked.append(body["role"])
            await asyncio.sleep(5 if len(asked) == 1 else 0)
            return reply

        member._renewal.call_leader = slow
        renewing = context.stage.loop.spawn(context.box("w1").process, member._renewal.renew())
        await context.until(lambda: asked)
        await context.set_role("w1", "manager")
        await renewing
        await context.until(lambda: context.node("w1").control)
        assert member._identity.certificate.role == "manager"

    context.run(scenario)


class UnwritableIdentity:
    """Makes the disk reject this node's identity file, and counts the node's renewal requests."""

    def __init__(self, context: ClusterHarness, name: str) -> None:
        self.context, self.name, self.asked = context, name, list[str]()
        self.refusing = True
        member = context.node(name)._member
        disk, ask = member._deps.disk, member._renewal.call_leader
        replace = disk.replace

        def refuse(path: str, data: bytes) -> None:
            if self.refusing and path == IDENTITY_FILE:
                raise OSError(errno.EROFS, "Read-only file system", path)
            replace(path, data)

        async def counted(method: str, body: Body) -> Body:
            self.asked.append(method)
            return await ask(method, body)

        disk.replace, member._renewal.call_leader = refuse, counted

    @property
    def certificate(self) -> NodeCertificate:
        return self.context.node(self.name)._member._identity.certificate

    async def restart(self, *, well: bool = False) -> None:
        """Restart the daemon with SIGKILL, or gracefully if `well` is set."""
        box = self.context.box(self.name)
        if well:
            await self.context.node(self.name).stop()
        box.kill()
        box.start()
        await self.context.until(
            lambda: "node" in box.program_state and self.context.node(self.name)._member, 60
        )


@pytest.mark.parametrize("at_once", [False, True], ids=["later", "restarted at once"])
@pytest.mark.full
def test_node_survives_weeks_of_unwritable_disk(caplog: pytest.LogCaptureFixture, at_once: bool) -> None:
    """The renewed certificate must be used even though it cannot be saved."""
    context = ClusterHarness(managers=1, workers=1)
    context.stage.loop.max_time = 20_000.0

    async def scenario() -> None:
        disk, old = UnwritableIdentity(context, "w1"), context.node("w1")._member._identity.certificate
        for days in (73, 73):  # a certificate is valid for 90 days
            for box in context.stage.machines.values():
                box.clock.jump(days * DAY)
            await asyncio.sleep(1000)
        assert len(disk.asked) == 2
        assert disk.certificate.not_after > old.not_after + 100 * DAY
        assert context.node("w1")._member._agent.connected
        assert (
            "cannot save this node's renewed certificate (Read-only file system)" in context.view("w1").error
        )
        disk.refusing = False
        if not at_once:
            await context.until(lambda: not context.view("w1").error, 61)
        await disk.restart(well=at_once)
        await context.until(lambda: context.node("w1")._member._agent.connected, 60)

    context.run(scenario)
    assert caplog.text.count("cannot save this node's renewed certificate") == 1


def test_overdue_renewal_is_reported_before_expiry() -> None:
    context = ClusterHarness(managers=1, workers=1)
    context.stage.loop.max_time = 30_000.0

    async def scenario() -> None:
        async def refused(method: str, body: Body) -> Body:
            raise TransportError("no manager answers")

        context.node("w1")._member._renewal.call_leader = refused
        for days, said in ((75, False), (8, True)):
            for box in context.stage.machines.values():
                box.clock.jump(days * DAY)
            await asyncio.sleep(100)
            assert ("renewal keeps failing: no manager answers" in context.view("w1").error) == said

    context.run(scenario)


def test_manager_starts_log_only_after_role_is_persisted() -> None:
    """Otherwise it would restart as a worker and discard the log."""
    context = ClusterHarness(managers=1, workers=1)

    async def scenario() -> None:
        disk = UnwritableIdentity(context, "w1")
        await context.set_role("w1", "manager")
        await asyncio.sleep(100)
        assert len(disk.asked) == 1
        assert "cannot save this node's renewed certificate" in context.view("w1").error
        assert not context.node("w1").control
        await disk.restart()
        await context.until(lambda: context.node("w1").control, 60)
        member_id = context.node("w1")._member._raft_member.id
        await disk.restart()
        await context.until(lambda: context.node("w1").control, 60)
        assert context.node("w1")._member._raft_member.id == member_id

    context.run(scenario)


def test_unpersisted_demotion_applies_after_restart() -> None:
    context = ClusterHarness(managers=3)

    async def scenario() -> None:
        await context.until(lambda: any(context.box(name).is_leader() for name in ("m1", "m2", "m3")))
        name = next(name for name in ("m1", "m2", "m3") if not context.box(name).is_leader())
        leader = next(item for item in ("m1", "m2", "m3") if context.box(item).is_leader())
        disk = UnwritableIdentity(context, name)
        await context.set_role(name, "worker", leader)
        await context.until(lambda: not context.view(name).is_manager, 60)
        await asyncio.sleep(5)
        assert context.node(name)._member._renewal._saved.certificate.role == "manager"
        await disk.restart()
        await context.until(lambda: not context.view(name).is_manager and not context.view(name).error, 60)
        assert context.node(name)._member._agent.connected

    context.run(scenario)


async def test_certificate_is_saved_off_the_event_loop(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Otherwise a slow disk would stall the whole node."""
    writers: list[threading.Thread] = []
    monkeypatch.setattr(NodeIdentity, "check", lambda *_: None)
    monkeypatch.setattr(NodeIdentity, "save", lambda *_: writers.append(threading.current_thread()))
    disk = FileDisk(tmp_path)
    tools: Any = SimpleNamespace(disk=disk, clock=SimpleNamespace(now=lambda: 0))
    identity: Any = SimpleNamespace(node_id="n", current=None)
    identity.swap = partial(setattr, identity, "current")

    async def ask(method: str, body: Body) -> Body:
        return {"certificate": "", "root": ""}

    renewal = CertificateRenewer(
        tools, identity, PlaintextEncryptor(), ask, lambda: "worker", lambda _key: asyncio.sleep(0)
    )
    keeping = asyncio.create_task(renewal.persist_loop())
    await renewal.renew()
    async with asyncio.timeout(10):
        while not writers:
            await asyncio.sleep(0.01)
    keeping.cancel()
    disk.close()
    assert writers
    assert threading.current_thread() not in writers
