"""Contract tests for ports.Prober: the simulated one in virtual time, and the real one in namespaces."""

import asyncio
import socket
import threading
from collections.abc import Callable, Coroutine, Iterator
from contextlib import ExitStack, suppress
from typing import Any

import pytest

from swarmpy.adapters.linux.netns import run_in_netns
from swarmpy.adapters.prober import MIN_FRAME_SIZE, UdpProber
from swarmpy.ports import NetworkError, Prober
from swarmpy.sim.fakes.prober import SimProber, Underlay
from swarmpy.sim.runtime.loop import SimLoop
from tests.contracts.netlab import Lab, ip

KEY, OTHER = b"k" * 32, b"o" * 32
PORT = 7946
A, B = "10.66.0.1", "10.66.0.2"
Work = Callable[["Site"], Coroutine[Any, Any, None]]


class Site:
    """Two hosts: `a` sends probes and `b` replies."""

    def __init__(self, a: Prober, b: Prober, narrow: Callable[[], None]) -> None:
        self.a, self.b, self.narrow = a, b, narrow
        self.heard: list[tuple[str, int, int]] = []
        a.set_reply_callback(lambda *what: self.heard.append(what))
        b.set_reply_callback(lambda *_what: None)

    async def numbers(self, *wanted: int, timeout: float = 5.0) -> None:
        """Wait for the replies to these probes."""
        async with asyncio.timeout(timeout):
            while {number for _, number, _ in self.heard} < set(wanted):
                await asyncio.sleep(0.01)

    async def nothing_but(self, *, number: int, size: int = 0) -> None:
        """Wait for a sentinel probe's reply, and assert that no earlier probe was answered."""
        self.a.send_probe(B, number, size)
        await self.numbers(number)
        assert [item[1] for item in self.heard] == [number]


def virtual(work: Work) -> None:
    underlay = Underlay()

    async def run() -> None:
        context = Site(SimProber(underlay), SimProber(underlay), lambda: setattr(underlay, "mtu", 1400))
        await work(context)
        await context.a.stop()
        await context.b.stop()

    loop = SimLoop()
    try:
        loop.run_until_complete(run())
    finally:
        loop.close()


@pytest.fixture(scope="module")
def lab() -> Iterator[Lab]:
    with ExitStack() as stack:
        made = Lab()
        stack.callback(made.close)
        made.bridge("under")
        for name, address in (("ma", A), ("mb", B)):
            made.plug(made.space(name), "eth0", "under", f"{address}/24")
        yield made


@pytest.fixture(params=["simulated", pytest.param("real", marks=pytest.mark.root)])
def play(request: pytest.FixtureRequest) -> Callable[[Work], None]:
    if request.param == "simulated":
        return virtual
    found: Lab = request.getfixturevalue("lab")
    spaces = {
        name: next(f"/run/netns/{space}" for space in found.spaces if space.endswith("m" + name))
        for name in "ab"
    }

    def narrow() -> None:
        ip(f"-n {found.name(spaces['b'])} link set eth0 mtu 1400")

    def run(work: Work) -> None:
        ip(f"-n {found.name(spaces['b'])} link set eth0 mtu 1500")
        a, b = UdpProber(spaces["a"]), UdpProber(spaces["b"])

        async def whole() -> None:
            try:
                await work(Site(a, b, narrow))
            finally:
                await a.stop()
                await b.stop()

        asyncio.run(whole())

    return run


def test_small_and_padded_probes_are_answered(play: Callable[[Work], None]) -> None:
    async def work(context: Site) -> None:
        await context.a.serve(A, PORT, KEY)
        await context.b.serve(B, PORT, KEY)
        context.a.send_probe(B, 7)
        context.a.send_probe(B, 2**64 - 1, 1472)
        await context.numbers(7, 2**64 - 1)
        assert sorted(context.heard) == [(B, 7, MIN_FRAME_SIZE), (B, 2**64 - 1, 1472)]

    play(work)


def test_only_probes_over_path_mtu_are_lost(play: Callable[[Work], None]) -> None:
    async def work(context: Site) -> None:
        await context.a.serve(A, PORT, KEY)
        await context.b.serve(B, PORT, KEY)
        context.narrow()
        context.a.send_probe(B, 1, 1472)
        await context.nothing_but(number=2, size=1372)

    play(work)


def test_probe_with_wrong_key_is_ignored(play: Callable[[Work], None]) -> None:
    async def work(context: Site) -> None:
        await context.a.serve(A, PORT, OTHER)
        await context.b.serve(B, PORT, KEY)
        context.a.send_probe(B, 1)
        await asyncio.sleep(0.05)
        await context.b.serve(B, PORT, OTHER)
        await context.nothing_but(number=2)

    play(work)


def test_probers_with_different_keys_talk_while_each_accepts_the_other(play: Callable[[Work], None]) -> None:
    async def work(context: Site) -> None:
        context.a.accept_key(KEY)
        await context.a.serve(A, PORT, OTHER)
        await context.b.serve(B, PORT, KEY)
        context.a.send_probe(B, 1)
        await asyncio.sleep(0.05)
        context.b.accept_key(OTHER)
        await context.nothing_but(number=2)

    play(work)


def test_stopped_prober_is_inactive_and_can_restart(play: Callable[[Work], None]) -> None:
    async def work(context: Site) -> None:
        context.a.send_probe(B, 0)
        await context.a.serve(A, PORT, KEY)
        await context.b.serve(B, PORT, KEY)
        await context.b.stop()
        await context.b.stop()
        context.a.send_probe(B, 1)
        await asyncio.sleep(0.05)
        await context.b.serve(B, PORT, KEY)
        await context.nothing_but(number=2)

    play(work)


async def wait_for_acks(prober: Prober) -> list[tuple[str, int]]:
    """Wait for keepalive acknowledgements and return them."""
    async with asyncio.timeout(5):
        while not (found := prober.take_keepalive_replies()):
            await asyncio.sleep(0.01)
    assert all(0 <= ago < 5 for _, _, ago in found)
    return [(peer, number) for peer, number, _ in found]


def test_keepalives_are_acknowledged_by_keepalive_or_direct_reply(play: Callable[[Work], None]) -> None:
    async def work(context: Site) -> None:
        await context.a.serve(A, PORT, KEY)
        await context.b.serve(B, PORT, KEY)
        context.a.send_keepalive(B, 1)  # B has not probed yet, so it may not send keepalives
        await context.numbers(1)
        context.b.send_keepalive(A, 50)
        assert await wait_for_acks(context.a) == [(B, 1)]
        context.a.send_keepalive(B, 2)
        assert await wait_for_acks(context.b) == [(A, 50)]
        context.b.send_keepalive(A, 51)
        assert await wait_for_acks(context.a) == [(B, 2)]
        assert list(context.a.take_keepalive_replies()) == []
        assert [item[1] for item in context.heard] == [1]

    play(work)


def test_keepalives_carry_the_offer_of_a_takeover(play: Callable[[Work], None]) -> None:
    async def work(context: Site) -> None:
        await context.a.serve(A, PORT, KEY)
        await context.b.serve(B, PORT, KEY)
        for number, (offered_to, expected) in enumerate([({A}, {B}), ({"10.66.0.9"}, set())]):
            context.a.send_probe(B, number)
            await context.numbers(*range(number + 1))
            context.b.offer_takeover(frozenset(offered_to))
            context.b.send_keepalive(A, 50 + number)
            await wait_for_acks(context.a)
            assert context.a.takeover_offers() == expected

    play(work)


@pytest.mark.root
def test_non_local_address_is_reported(lab: Lab) -> None:
    async def work() -> None:
        with pytest.raises(NetworkError, match=r"on 10\.66\.0\.9, UDP port 7946: .*what else uses that port"):
            await UdpProber(lab.hub).serve("10.66.0.9", PORT, KEY)

    asyncio.run(work())


# ---------------------------------------------------------------- unauthenticated traffic (real prober)

LOCAL = "127.0.0.1"


async def ready(key: bytes = KEY) -> tuple[UdpProber, list[tuple[str, int, int]], int]:
    """Return a prober on the loopback, its reply list and its port."""
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as free:
        free.bind((LOCAL, 0))
        port = free.getsockname()[1]
    prober, heard = UdpProber(), []
    prober.set_reply_callback(lambda *what: heard.append(what))
    await prober.serve(LOCAL, port, key)
    return prober, heard, port


@pytest.mark.root
async def test_forged_repeated_and_broken_frames_are_not_answered() -> None:
    prober, heard, port = await ready()
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as unauthenticated:
        unauthenticated.bind(("127.0.0.2", port))
        unauthenticated.settimeout(5)
        prober.send_probe("127.0.0.2", 5, 100)
        frame = unauthenticated.recv(2000)
        assert len(frame) == 100
        # Reflected (addressed to another node), truncated, corrupted, garbage and empty frames.
        for bad in (
            frame,
            frame[:-1],
            frame[:20],
            b"",
            b"swp1" + bytes(96),
            frame[:30] + b"\xff" + frame[31:],
        ):
            unauthenticated.sendto(bad, (LOCAL, port))
        bent = bytearray(frame)
        bent[4] = 2  # turn the request into a reply, keeping the request's MAC
        unauthenticated.sendto(bytes(bent), (LOCAL, port))
        # Only a probe addressed to us and authenticated with the key is answered.
        friend = UdpProber()
        await friend.serve("127.0.0.3", port, KEY)
        seen: list[tuple[str, int, int]] = []
        friend.set_reply_callback(lambda *what: seen.append(what))
        friend.send_probe(LOCAL, 9)
        async with asyncio.timeout(5):
            while not seen:
                await asyncio.sleep(0.01)
        await friend.stop()
        unauthenticated.setblocking(False)
        with pytest.raises(BlockingIOError):
            unauthenticated.recv(2000)
    assert heard == []
    await prober.stop()


@pytest.mark.root
async def test_forged_keepalives_are_ignored() -> None:
    prober, _, port = await ready()
    friend = UdpProber()
    friend.set_reply_callback(lambda *_: None)
    await friend.serve("127.0.0.3", port, KEY)
    friend.send_keepalive(LOCAL, 7)
    prober.send_keepalive("127.0.0.3", 8)
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as unauthenticated:
        for size in (0, 1, 11, MIN_FRAME_SIZE - 5, MIN_FRAME_SIZE + 3, 1400):
            unauthenticated.sendto(b"swp1\3" + bytes(size), (LOCAL, port))
    async with asyncio.timeout(5):
        while not (found := prober.take_keepalive_replies()):
            friend.take_keepalive_replies()  # as every node does before it sends keepalives
            friend.send_keepalive(LOCAL, 9)
            await asyncio.sleep(0.01)
    assert {item[:2] for item in found} == {("127.0.0.3", 8)}
    await friend.stop()
    await prober.stop()


class FloodedSocket:
    """A fake socket with an endless stream of forged hellos and one genuine one."""

    def __init__(self, genuine: tuple[Any, ...], at: int) -> None:
        self._genuine, self._at, self.reads = genuine, at, 0

    def recvmsg(self, *_: int) -> tuple[Any, ...]:
        self.reads += 1
        assert self.reads < 100_000, "the loop would never do anything else"
        return (
            self._genuine if self.reads == self._at else (b"swp1\3" + bytes(MIN_FRAME_SIZE + 3), [], 0, None)
        )

    def close(self) -> None:
        """Do nothing."""


@pytest.mark.root
async def test_keepalive_flood_does_not_starve_event_loop() -> None:
    """Reading until the socket is empty would block the loop for as long as the flood lasts."""
    prober, _, port = await ready()
    friend = UdpProber()
    friend.set_reply_callback(lambda *_: None)
    await friend.serve("127.0.0.3", port, KEY)
    reader: Any = prober._endpoint
    async with asyncio.timeout(5):
        while True:
            friend.send_keepalive(LOCAL, 7)
            prober.send_keepalive("127.0.0.3", 8)
            friend.take_keepalive_replies()
            await asyncio.sleep(0.01)
            with suppress(BlockingIOError):
                genuine = reader._hello_socket.recvmsg(2000, 64)
                break
    reader._hello_socket.close()
    flood = reader._hello_socket = FloodedSocket(genuine, at=600)
    assert not prober.take_keepalive_replies()
    assert flood.reads < 600
    async with asyncio.timeout(5):
        while flood.reads < 2000:  # reading continues in small batches
            before = flood.reads
            await asyncio.sleep(0.001)
            assert flood.reads - before < 600
    assert [reply[:1] for reply in prober.take_keepalive_replies()] == [("127.0.0.3",)]
    await prober.stop()
    await friend.stop()
    reads = flood.reads
    await asyncio.sleep(0.1)
    assert flood.reads == reads, "nobody listens any more"


@pytest.mark.root
async def test_a_node_answers_while_its_loop_is_busy() -> None:
    busy, _, port = await ready()
    answered = threading.Event()

    async def ask() -> None:
        friend = UdpProber()
        friend.set_reply_callback(lambda *_what: answered.set())
        await friend.serve("127.0.0.3", port, KEY)
        async with asyncio.timeout(20):
            while not answered.is_set():
                friend.send_probe(LOCAL, 1)
                await asyncio.sleep(0.01)
        await friend.stop()

    thread = threading.Thread(target=lambda: asyncio.run(ask()))
    thread.start()
    came = answered.wait(20)  # blocks the node's event loop
    thread.join()
    assert came
    await busy.stop()


@pytest.mark.root
def test_sockets_are_opened_in_underlay_namespace(lab: Lab) -> None:
    space = f"/run/netns/{lab.spaces[1]}"

    async def work() -> None:
        prober = UdpProber(space)
        await prober.serve(A, PORT, KEY)
        try:
            with pytest.raises(OSError, match="in use"):
                run_in_netns(space, _bind, A)
        finally:
            await prober.stop()
        run_in_netns(space, _bind, A)

    asyncio.run(work())


def _bind(address: str) -> None:
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as made:
        made.bind((address, PORT))
