"""Holds a reboot back until DNS sends no more visitors to the node."""

from __future__ import annotations

import math
import time
from collections.abc import Callable

from swarmpy.features.maintenance.cli.api import wait_until
from swarmpy.features.maintenance.cli.rollout import Rollout
from swarmpy.features.maintenance.plan import dns
from swarmpy.features.maintenance.plan.cluster import Node

_REPORT_INTERVAL = 30.0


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
