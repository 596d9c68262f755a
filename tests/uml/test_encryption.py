"""Encrypted networks on a kernel with IPsec, with two nodes and a non-member host.

One machine runs the whole scenario (encryption.py), and each test checks part of its observations. The VXLAN
firewall uses nftables, which that kernel lacks, so rules that depend on IPsec metadata are tested with their
iptables equivalents.
"""

import json
import sys
from typing import Any

import pytest

from tests.uml import machine

ESP, UDP = 50, 17
IGMP = 2


@pytest.fixture(scope="module")
def seen() -> dict[str, Any]:
    done = machine.run([sys.executable, "-m", "tests.uml.encryption"], deadline=180)
    assert done.status == 0, done.output
    return dict(json.loads(done.files["found"]))


pytestmark = [pytest.mark.uml, pytest.mark.timeout(240)]


def test_unencrypted_traffic_is_visible(seen: dict[str, Any]) -> None:
    """Control case: this is what the other tests would see if encryption failed."""
    assert seen["clear"]["answers"]
    assert seen["clear"]["wire"]["canaries"] == 2
    assert seen["clear"]["wire"]["ports"] == [4790]


def test_probe_detects_ipsec_support(seen: dict[str, Any]) -> None:
    assert seen["probe"]


def test_traffic_is_blocked_without_keys(seen: dict[str, Any]) -> None:
    assert not seen["blocked"]["answers"]
    assert not set(seen["blocked"]["wire"]["protocols"]) & {ESP, UDP}
    assert seen["blocked"]["open"], "the network beside it is not concerned"


def test_only_esp_is_sent(seen: dict[str, Any]) -> None:
    assert seen["marks"] == [True, True]
    assert seen["sealed"]["answers"]
    assert set(seen["sealed"]["wire"]["protocols"]) - {IGMP} == {ESP}
    assert seen["sealed"]["wire"]["canaries"] == 0


def test_largest_packet_exactly_fits_underlay_mtu(seen: dict[str, Any]) -> None:
    assert seen["largest"]["fits"]
    assert not seen["largest"]["too large"]
    assert (seen["largest"]["wire"]["longest"], seen["largest"]["wire"]["fragments"]) == (1500, 0)


def test_unencrypted_network_works_alongside(seen: dict[str, Any]) -> None:
    assert seen["open"]["answers"]
    assert seen["open"]["wire"]["ports"] == [4789]
    assert seen["open"]["wire"]["canaries"] == 2


def test_non_member_packets_are_dropped(seen: dict[str, Any]) -> None:
    """Covers plaintext from its own and a member's address, the unencrypted port, and forged ESP."""
    attacks = seen["attacks"]
    assert attacks["heard"] == []
    refused = attacks["refused"]
    assert refused["XfrmInPolBlock"] == 1, "an outsider with its own address"
    assert refused["XfrmInTmplMismatch"] == 1, "an outsider with a member's address"
    assert refused["XfrmInStateProtoError"] == 2, "ESP with a key of his own"


def test_firewall_blocks_local_process(seen: dict[str, Any]) -> None:
    """IPsec encrypts anything sent to the port, so the firewall must allow only the VXLAN device.

    The iptables equivalent drops packets owned by a socket in this namespace, but not the device's.
    """
    attacks = seen["attacks"]
    assert attacks["unguarded process"] == ["local process"]
    assert attacks["guarded process"] == []
    assert attacks["guarded answers"]


def test_firewall_ipsec_policy_matches(seen: dict[str, Any]) -> None:
    attacks = seen["attacks"]
    assert attacks["decrypted is known as such"]
    assert attacks["to be encrypted is known as such"]
    assert not attacks["without policies"]
    assert attacks["without policies, on the wire"] == 0
    assert attacks["repaired"]


def test_key_rotation_loses_no_packets(seen: dict[str, Any]) -> None:
    rotations = seen["rotations"]
    assert rotations["sent"] > 300, "too little traffic to tell"
    assert rotations["back"] == rotations["sent"]
    assert rotations["marks"] == 12
    assert rotations["states"] == 6, "old associations are left"
    assert rotations["wire"]["canaries"] == 0
    assert set(rotations["wire"]["protocols"]) - {IGMP} == {ESP}


def test_nodes_communicate_only_within_one_rotation(seen: dict[str, Any]) -> None:
    assert seen["alone"] == {"two turns": False, "one turn": True}


def test_spi_collision_does_not_affect_other_peers(seen: dict[str, Any]) -> None:
    """The kernel rejects the second association, which must not leave the node without any policies."""
    assert seen["collision"] == {"answers": True, "at rest": True}


def test_agent_restart_does_not_interrupt_traffic(seen: dict[str, Any]) -> None:
    assert seen["restart"] == {"same": True, "answers": True}


def test_recovers_from_crash_at_any_step(seen: dict[str, Any]) -> None:
    """Traffic flows throughout a rotation and whenever the state looks correct, and is never sent in
    plaintext.
    """
    found = seen["deaths"]["found"]
    assert len(found) == 6
    for how, what in found.items():
        assert what["steps"] >= 10, how
        assert what["outcomes"] == [[True, True]], how
    assert seen["deaths"]["wire"]["canaries"] == 0


def test_drift_is_detected_and_repaired(seen: dict[str, Any]) -> None:
    for how, what in seen["meddling"].items():
        assert what["said"] == "", how
        assert (what["seen"], what["repaired"], what["answers"]) == (True, True, True), how
        if how != "policies flushed":  # the firewall covers that case
            assert what["wire"]["canaries"] == 0, how


def test_clear_removes_only_swarmpy_state(seen: dict[str, Any]) -> None:
    assert seen["cleared"] == {
        "nothing": "", "said": "", "theirs": True, "both": True, "left": True, "mark": "",
    }  # fmt: skip
