"""Holds a reboot back until DNS sends no more visitors to the node."""

import math
import time
from collections.abc import Callable
from contextlib import suppress

from swarmpy.cli.parser.definitions import CommandError
from swarmpy.features.maintenance.cli.api import wait_until
from swarmpy.features.maintenance.cli.rollout import Rollout
from swarmpy.features.maintenance.plan import dns
from swarmpy.features.maintenance.plan.cluster import Node

_REPORT_INTERVAL = 30.0
_CHECK_TIME = 20.0


def await_replacement(run: Rollout, node: Node) -> None:
    """Wait briefly if no node can take this one's place in DNS.

    The node that was rebooted just before counts only after the leader's next health check.
    """

    def obstacle() -> str:
        return ", ".join(dns.outages(run.api.addresses(), node.id))

    if names := obstacle():
        run.machines[node.id].say(f"Waiting for another node to serve {names}")
        with suppress(CommandError):  # the caller asks for consent to the outages that remain
            wait_until(obstacle, _CHECK_TIME, "no other node served")


def await_withdrawal(run: Rollout, node: Node, renew: Callable[[], None]) -> None:
    """Wait until the node's records are withdrawn and have expired. Raises CommandError.

    That can take longer than the announcement of the reboot lasts, so `renew` is called meanwhile.
    """
    machine = run.machines[node.id]

    def obstacle() -> str:
        addresses = run.api.addresses()
        names = dns.published(addresses, node.id)
        outages = dns.outages(addresses, node.id)
        if run.parsed.get_bool("allow-downtime"):
            names -= outages.keys()
        return "; ".join(f"{name}: {outages.get(name, 'it is still published')}" for name in sorted(names))

    while True:
        if obstacle():
            machine.say("Waiting until it is withdrawn from DNS")
            renew()
            wait_until(obstacle, run.timeout, f"{node.name} was not withdrawn from DNS")
        expiry = dns.cached_until(run.api.addresses(), node.id)
        seconds = math.ceil((expiry - run.api.cluster().now) / 10**9)
        if seconds <= 0:
            return
        machine.say(f"Waiting {seconds} s for its DNS records to expire")
        renew()
        time.sleep(min(seconds, _REPORT_INTERVAL, run.timeout / 2))
