"""Where the routing mesh's exceptions go in FORWARD, with real iptables in a namespace of their own."""

import subprocess

import pytest

from swarmpy.adapters.linux.netns import run_in_new_netns
from swarmpy.adapters.nftables import veth
from swarmpy.adapters.nftables.veth import OUTER

pytestmark = pytest.mark.root
OURS = [f"-i {OUTER} -j ACCEPT", f"-o {OUTER} -j ACCEPT"]
JUMP, SSH, DROP = "-j DOCKER-USER", "-s 192.0.2.1/32 -j ACCEPT", "-j DROP"


def repair(rules):
    for rule in ("-N DOCKER-USER", *(f"-A FORWARD {one}" for one in rules)):
        subprocess.run(["iptables", *rule.split()], check=True)
    veth.add_accept_rules(legacy_only=False)
    assert not veth.missing_accept_commands()
    return subprocess.check_output(["iptables", "-S", "FORWARD"], text=True)


@pytest.mark.parametrize(
    ("before", "after"),
    [
        ([SSH, DROP], [SSH, *OURS, DROP]),
        ([SSH, DROP, *OURS], [SSH, *OURS, DROP]),
        ([JUMP, SSH, DROP, *OURS], [JUMP, *OURS, SSH, DROP]),
        ([JUMP, SSH, *OURS, DROP], [JUMP, SSH, *OURS, DROP]),
        ([*OURS, JUMP, SSH], [JUMP, *OURS, SSH]),
        ([SSH], [SSH, *OURS]),
    ],
)
def test_they_follow_the_jump_and_precede_a_rule_that_refuses_everything(before, after):
    listed = run_in_new_netns(repair, before)
    rules = [line.removeprefix("-A FORWARD ") for line in listed.splitlines()[1:]]
    assert [rule.replace("-o ", "-i ") for rule in rules] == [rule.replace("-o ", "-i ") for rule in after]
