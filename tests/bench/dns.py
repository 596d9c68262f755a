"""Single-core throughput of swarmpy's DNS server, compared with other servers.

    python -m tests.bench.dns [--seconds 3] [--names 50] [--clients 20]

Each server runs in its own process: swarmpy with its cache, swarmpy without it (every query is decoded,
resolved and encoded), a minimal dnspython server, and, if installed, dnsmasq (Debian: dnsmasq-base) with the
same names in a hosts file. The load generator is dnsperf (Debian: dnsperf). The fallback is a Python loop,
which is slower than the servers and understates them.

Reports responses per second of wall time and per second of server CPU time. The latter is the capacity of one
core when the load generator shares the host.
"""

import argparse
import asyncio
import functools
import multiprocessing
import os
import re
import shutil
import socket
import subprocess
import tempfile
import time
from collections.abc import Callable
from pathlib import Path

import dns.message
import dns.rrset

from swarmpy.adapters.dns import DnsLimits, NetworkDnsServers
from swarmpy.model.network.dataplane import DnsAnswer, DnsQuery
from tests.bench.results import Samples, table
from tests.report import Report

ADDRESS, PORT = "127.53.53.53", 5399
UNBOUNDED = DnsLimits(rate=1e9, burst=1e9)


def addresses(names: int) -> dict[str, DnsAnswer]:
    """Return DNS answers for services with four tasks each."""
    tasks = {n: tuple(f"10.{n >> 8}.{n & 255}.{task}" for task in range(1, 5)) for n in range(names)}
    return {f"service{n}": DnsAnswer(addresses=tasks[n]) for n in range(names)}


def serve_swarmpy(names: int, remember: bool) -> None:
    """Run swarmpy's DNS server until killed."""
    known = addresses(names)

    def resolve(query: DnsQuery) -> DnsAnswer:
        return known.get(query.name, DnsAnswer(refused=True))

    async def main() -> None:
        server = NetworkDnsServers(resolve, port=PORT, limits=UNBOUNDED)
        await server.serve("n", "/proc/self/ns/net", [ADDRESS])
        if not remember:
            server._served["n"].zone.cache.put = lambda key, answer: None  # type: ignore[method-assign]  # bench
        await asyncio.Event().wait()

    asyncio.run(main())


def serve_cached(names: int) -> None:
    serve_swarmpy(names, True)


def serve_uncached(names: int) -> None:
    serve_swarmpy(names, False)


def serve_dnspython(names: int) -> None:
    """Run a minimal dnspython server."""
    known = addresses(names)
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as udp:
        udp.bind((ADDRESS, PORT))
        while True:
            packet, peer = udp.recvfrom(4096)
            query = dns.message.from_wire(packet)
            asked = query.question[0]
            reply = dns.message.make_response(query)
            found = known[asked.name.to_text(omit_final_dot=True).lower()]
            reply.answer.append(dns.rrset.from_text_list(asked.name, 600, "IN", "A", found.addresses))
            udp.sendto(reply.to_wire(), peer)


def dnsmasq(directory: str, names: int) -> None:
    """Run dnsmasq in the foreground with a hosts file."""
    hosts = Path(directory) / "hosts"
    lines = [f"{text} {name}\n" for name, found in addresses(names).items() for text in found.addresses]
    hosts.write_text("".join(lines))
    command = ["dnsmasq", "--keep-in-foreground", "--no-hosts", f"--addn-hosts={hosts}", "--no-resolv"]
    command += [f"--listen-address={ADDRESS}", f"--port={PORT}", "--bind-interfaces", "--conf-file=/dev/null"]
    command += ["--pid-file", "--user=root", "--log-facility=-"]
    with (Path(directory) / "log").open("w") as log:
        os.dup2(log.fileno(), 2)
    os.execvp("dnsmasq", command)


def cpu_seconds(pid: int) -> float:
    """Return the CPU seconds used by process `pid`."""
    fields = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()
    return (int(fields[11]) + int(fields[12])) / os.sysconf("SC_CLK_TCK")


def dnsperf(names: int, seconds: float, clients: int) -> float:
    """Run dnsperf and return responses per second."""
    with tempfile.NamedTemporaryFile("w") as file:
        file.writelines(f"service{number} A\n" for number in range(names))
        file.flush()
        command = ["dnsperf", "-s", ADDRESS, "-p", str(PORT), "-d", file.name, "-l", str(seconds)]
        command += ["-c", str(clients), "-q", "100"]
        text = subprocess.run(command, check=True, capture_output=True, text=True).stdout
    found = re.search(r"Queries per second:\s+([0-9.]+)", text)
    assert found, text
    return float(found.group(1))


def loop(names: int, seconds: float, clients: int) -> float:
    """Keep `clients` queries in flight and return responses per second."""
    queries = [dns.message.make_query(f"service{n}", "A").to_wire() for n in range(names)]
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as udp:
        udp.connect((ADDRESS, PORT))
        udp.settimeout(1)
        for number in range(clients):
            udp.send(queries[number % names])
        count, end = 0, time.monotonic() + seconds
        while time.monotonic() < end:
            udp.recv(4096)
            count += 1
            udp.send(queries[count % names])
    return count / seconds


def ready() -> None:
    """Wait until the server responds."""
    query = dns.message.make_query("service0", "A").to_wire()
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as udp:
        udp.settimeout(0.1)
        end = time.monotonic() + 20
        while time.monotonic() < end:
            udp.sendto(query, (ADDRESS, PORT))
            try:
                udp.recv(4096)
            except TimeoutError:
                continue
            return
    raise RuntimeError("the DNS server is not responding")


def measure(server: Callable[[int], None], names: int, seconds: float, clients: int) -> tuple[float, float]:
    """Return (responses per second, responses per second of server CPU time)."""
    process = multiprocessing.get_context("fork").Process(target=server, args=(names,))
    process.start()
    assert process.pid is not None
    try:
        ready()
        load = dnsperf if shutil.which("dnsperf") else loop
        before = cpu_seconds(process.pid)
        rate = load(names, seconds, clients)
        return rate, rate * seconds / max(cpu_seconds(process.pid) - before, 0.001)
    finally:
        process.kill()
        process.join()


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("--seconds", type=float, default=3.0)
    parser.add_argument("--names", type=int, default=50)
    parser.add_argument("--clients", type=int, default=20)
    parser.add_argument("--rounds", type=int, default=3)
    options = parser.parse_args()
    servers: dict[str, Callable[[int], None]] = {
        "swarmpy, cached": serve_cached,
        "swarmpy, uncached": serve_uncached,
        "minimal dnspython server": serve_dnspython,
    }
    notes = Samples()
    with Report("tests.bench.dns") as report, tempfile.TemporaryDirectory() as directory:
        if shutil.which("dnsmasq"):
            servers["dnsmasq (C)"] = functools.partial(dnsmasq, directory)
        for _ in range(options.rounds):
            for name, server in servers.items():
                rate, core = measure(server, options.names, options.seconds, options.clients)
                notes.add(name, "queries/s", rate)
                notes.add(name, "queries per server CPU second", core)
        report.add(*table(notes.figures))
        report.add(f"Load generator: {'dnsperf' if shutil.which('dnsperf') else 'a loop in Python'}.")


if __name__ == "__main__":
    main()
