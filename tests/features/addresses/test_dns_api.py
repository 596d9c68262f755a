"""`swarmpy address add --dns` against the API and BIND, with the leader's loop."""

import asyncio
import json
import re
import subprocess
from contextlib import suppress

import pytest
from msgspec.structs import replace

from swarmpy.cli.main import main
from swarmpy.features.addresses.adapter.dns import DnsClient
from swarmpy.features.addresses.leader import dns as loop
from swarmpy.features.addresses.plan.public_addresses import LABEL
from swarmpy.manager.leader_loop import LeaderContext
from swarmpy.state.changes import Put
from tests.contracts.dns_zones import NAME, ONE, THREE, TWO, bind, powerdns, records
from tests.dns_servers import SECRET, ZONE

__all__ = ["bind", "powerdns"]
pytestmark = [pytest.mark.slow, pytest.mark.bind, pytest.mark.root]


class Store:
    def __init__(self, control):
        self.control, self.watch = control, control.watch

    @property
    def state(self):
        return self.control.current


@pytest.fixture
async def run(rig, bind, capfd, monkeypatch):
    """Run a command, check its exit code and return its output. Without a route, no address is probed."""

    async def command(line, code=0):
        result = await asyncio.to_thread(main, ["-H", f"unix://{rig.socket}", *line.split()])
        text = "".join(capfd.readouterr())
        assert (result, SECRET in text) == (code, False), text
        return text

    control = rig.control
    monkeypatch.setattr(loop, "PROBE_INTERVAL", 0.05)
    leader = LeaderContext(Store(control), control.submit, None, lambda: control.current.at, None, None)
    task = asyncio.create_task(loop.maintain_records(leader, DnsClient()))
    yield command
    task.cancel()
    with suppress(asyncio.CancelledError):
        await task


@pytest.fixture
def configure(run, tmp_path):
    async def use(key, provider="ddns"):
        options = {"auth_token": f"hmac-sha256:{key}:{SECRET}", "ddns_server": "127.0.0.1"}
        (tmp_path / key).write_text(json.dumps({"provider": provider, "zones": [ZONE], "options": options}))
        await run(f"secret create {key} {tmp_path / key}")
        await run(f"swarm update --acme-dns-secret {key}")

    return use


async def test_bad_input_changes_nothing(rig, run, configure):
    add = f"address add --dns {NAME}"
    assert "no DNS provider" in await run(add, 1)
    await configure("other", "gandi")
    assert "not supported with the DNS provider gandi" in await run(add, 1)
    await configure("unknown")
    assert "only on request" in await run(add, 1)
    for value in ("", "host", "127.0.0.1", f"{ONE}/24", f"{ONE},{TWO}", "fe80::1"):
        assert "invalid label" in await run(f"node update --label-add {LABEL}={value} host1", 1)
    await run(f"node update --label-add {LABEL}={ONE} host1")
    for words, reason in (
        (f"--dns {NAME}", "know the key"),
        ("--dns edge.other.test", "no DNS provider"),
        (f"--dns {ONE}", "leave out --dns"),
        (f"--dns https://{NAME}", "not a host name"),
        (f"--dns --ttl 0 {NAME}", "invalid TTL"),
        (f"--ttl 60 {ONE}", "only a DNS name has a TTL"),
    ):
        assert reason in await run(f"address add {words}", 1)
    assert not len(rig.control.current.addresses)


async def test_a_key_that_cannot_write_shows_even_if_the_records_are_right(run, configure, bind):
    bind.seed(NAME, "A", ONE)
    await configure("reader")
    await run(f"node update --label-add {LABEL}={ONE} host1")
    assert "REFUSED" in await run(f"address add --dns --ttl 900 {NAME}", 1)
    assert "failing" in await run("address ls")


async def test_add_suspend_resume_and_remove(rig, run, configure, bind):
    bind.seed(NAME, "A", THREE)
    await configure("writer")
    await run(f"node update --label-add {LABEL}={ONE} host1")
    text = await run(f"address add --dns {NAME.upper()}.")
    for part in (
        "left out: host2, host3",
        f"also leads to {THREE}",
        "another 900 s",
        f"{NAME} leads to host1",
    ):
        assert part in text
    (name,) = rig.control.current.addresses
    rig.control.evolve([Put(replace(name, suspended=True))])
    await run(f"node update --label-add {LABEL}={TWO} host1")
    await asyncio.sleep(0.5)
    assert bind.look_up(NAME, "A") == records(ONE, THREE)
    await run(f"address resume {NAME}")
    assert "stay as they are" in await run(f"address rm {NAME}")
    assert bind.look_up(NAME, "A") == records(TWO, THREE)


@pytest.mark.powerdns
async def test_a_zone_whose_serial_stays_fails_until_the_advice_is_followed(run, powerdns, tmp_path):
    def pdnsutil(line):
        subprocess.run(["pdnsutil", f"--config-dir={tmp_path}", *line.split()], check=True)

    def serial():
        return powerdns.call("GET").json()["serial"]

    (tmp_path / "pdns.conf").write_text(f"launch=gsqlite3\ngsqlite3-database={tmp_path}/zones\n")
    pdnsutil(f"set-meta {ZONE} SOA-EDIT-API")
    secret = {"provider": "powerdns", "zones": [ZONE], "options": powerdns.provider.options}
    (tmp_path / "secret").write_text(json.dumps(secret))
    await run(f"secret create dns {tmp_path / 'secret'}")
    await run("swarm update --acme-dns-secret dns")
    await run(f"node update --label-add {LABEL}={ONE} host1")
    first = serial()
    error = await run(f"address add --dns {NAME}", 1)
    assert (powerdns.look_up(NAME, "A"), serial()) == (records(ONE), first)
    await run(f"address rm {NAME}")
    for advice in re.findall(r"'pdnsutil (.*?)'", error):
        pdnsutil(advice)
    repaired = serial()
    await run(f"node update --label-add {LABEL}={TWO} host2")
    await run(f"address add --dns {NAME}")
    assert first < repaired < serial()
