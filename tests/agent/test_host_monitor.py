"""The agent's report of what its host uses, in virtual time."""

import asyncio

from swarmpy.agent.host_monitor import POLL_INTERVAL, REPORT_BURST, REPORT_INTERVAL, HostMonitor
from swarmpy.model.network.host_usage import HostPort
from swarmpy.plan.agent.tasks.container import TASK_LABEL
from swarmpy.ports import HostSocket
from swarmpy.sim.fakes.engine import SimEngine
from tests.agent.rig import AgentRig

SSHD = HostSocket("tcp", "::", 22, "sshd")


def test_first_session_carries_the_report() -> None:
    rig = AgentRig()
    rig.sockets.host_programs = [SSHD]

    async def scenario() -> None:
        await rig.boot()
        await rig.wait_until(lambda: rig.leader.hellos)
        host = rig.leader.hellos[0].description.host
        assert host is not None
        assert host.ports == (HostPort(22, 22, "tcp", "", "program sshd"),)

    rig.run(scenario)


def test_ports_of_tasks_and_swarmpy_are_left_out() -> None:
    rig = AgentRig()

    def start(name: str, labels: dict[str, str], *ports: int) -> str:
        bindings = {f"{port}/tcp": [{"HostPort": str(port)}] for port in ports}
        rig.dockerd.images.add("web:1")
        key = rig.dockerd.create(
            name, {"Image": "web:1", "Labels": labels, "HostConfig": {"PortBindings": bindings}}
        )
        rig.dockerd.start(key)
        return key

    async def scenario() -> None:
        task, standalone = start("task", {TASK_LABEL: "t1"}, 7000), start("legacy", {}, 8000, 8001, 8002)
        rig.sockets.host_programs = [
            HostSocket("tcp", "::", 80, "nginx", task),
            HostSocket("tcp", "::", 81, "nginx", standalone),
            HostSocket("tcp", "::", 2376, "dockerd"),
            HostSocket("tcp", "::", 7000, "dockerd"),
            HostSocket("udp", "::", 4789),
            HostSocket("udp", "::", 51820),
        ]
        usage = await HostMonitor(rig.sockets, SimEngine(rig.dockerd), lambda: {4789}, lambda: None).read()
        assert usage.ports == (
            HostPort(81, 81, "tcp", "", "container legacy"),
            HostPort(2376, 2376, "tcp", "", "program dockerd"),
            HostPort(8000, 8002, "tcp", "", "container legacy"),
            HostPort(51820, 51820, "udp"),
        )

    rig.run(scenario)


def test_changes_are_reported_promptly_but_rate_limited() -> None:
    rig = AgentRig()
    changes: list[None] = []

    async def scenario() -> None:
        monitor = HostMonitor(rig.sockets, SimEngine(rig.dockerd), set, lambda: changes.append(None))
        running = asyncio.create_task(monitor.run())
        await asyncio.sleep(600)
        assert len(changes) == 1, "an idle host is reported once"
        rig.sockets.host_programs = [SSHD]
        await asyncio.sleep(POLL_INTERVAL + 0.1)
        assert [port.first for port in monitor.reported.ports] == [22]
        for second in range(600):
            rig.sockets.host_programs = [HostSocket("tcp", "::", 1000 + second, "nc")]
            await asyncio.sleep(1)
        assert len(changes) <= 1 + REPORT_BURST + 600 / REPORT_INTERVAL
        latest = await monitor.read()
        assert [port.first for port in latest.ports] == [1599], "diagnostics are not rate-limited"
        await asyncio.sleep(REPORT_INTERVAL + POLL_INTERVAL)
        assert monitor.reported == latest
        running.cancel()

    rig.run(scenario)


def test_program_that_binds_every_link_is_reported_once() -> None:
    """Like ntpd and named, which open a socket on the link-local address of each container's veth."""
    rig = AgentRig()
    changes: list[None] = []

    async def scenario() -> None:
        monitor = HostMonitor(rig.sockets, SimEngine(rig.dockerd), set, lambda: changes.append(None))
        rig.sockets.host_programs = [HostSocket("udp", "192.0.2.1", 123, "ntpd")]
        for link in range(1, 4):
            rig.sockets.host_programs.append(HostSocket("udp", f"fe80::{link}", 123, "ntpd"))
            await monitor.read()
        assert len(changes) == 1
        assert monitor.reported.ports == (HostPort(123, 123, "udp", "192.0.2.1", "program ntpd"),)

    rig.run(scenario)


def test_port_of_a_starting_task_is_not_the_engines() -> None:
    """Without the userland proxy, dockerd holds the port before it lists the container as running."""
    rig = AgentRig()
    changes: list[None] = []

    async def scenario() -> None:
        monitor = HostMonitor(rig.sockets, SimEngine(rig.dockerd), set, lambda: changes.append(None))
        running = asyncio.create_task(monitor.run())
        await asyncio.sleep(1)
        rig.dockerd.images.add("web:1")
        config = {"PortBindings": {"80/tcp": [{"HostPort": "7000"}]}}
        key = rig.dockerd.create(
            "task", {"Image": "web:1", "Labels": {TASK_LABEL: "t1"}, "HostConfig": config}
        )
        rig.sockets.host_programs = [HostSocket("tcp", "::", 7000, "dockerd")]
        await asyncio.sleep(4 * POLL_INTERVAL)
        assert (await monitor.read()).ports == ()
        rig.dockerd.start(key)
        await asyncio.sleep(60)
        assert len(changes) == 1
        rig.sockets.host_programs.append(HostSocket("tcp", "::", 2376, "dockerd"))
        await asyncio.sleep(60)
        assert monitor.reported.ports == (HostPort(2376, 2376, "tcp", "", "program dockerd"),)
        running.cancel()

    rig.run(scenario)


def test_other_changes_do_not_hold_back_a_new_listener() -> None:
    rig = AgentRig()

    async def scenario() -> None:
        monitor = HostMonitor(rig.sockets, SimEngine(rig.dockerd), set, lambda: None)
        rig.sockets.host_programs = [HostSocket("tcp", "::", 1000 + 2 * n, "nc") for n in range(10)]
        while rig.sockets.host_programs:
            await monitor.read()
            rig.sockets.host_programs.pop()
        assert await monitor.read() != monitor.reported, "the limit is reached"
        rig.sockets.host_programs = [SSHD]
        await monitor.read()
        assert [port.first for port in monitor.reported.ports] == [22]

    rig.run(scenario)
