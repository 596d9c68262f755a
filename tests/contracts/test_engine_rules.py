"""Finding the Engine's firewall rules with each backend, and whether it should have any."""

import subprocess
from pathlib import Path

import pytest

from swarmpy.adapters.linux.netns import run_in_new_netns
from swarmpy.adapters.nftables.engine_rules import has_rules, manages_firewall

NFT = "iptables-nft -t nat -A OUTPUT; iptables-nft -t nat -N DOCKER; iptables-nft -N DOCKER"
LEGACY = "iptables-legacy -t nat -N DOCKER; iptables-legacy -N DOCKER"
RELOAD_FILTER = r"printf '*filter\n-A FORWARD -j REJECT\nCOMMIT\n' |"


@pytest.mark.root
@pytest.mark.parametrize(
    ("script", "before_flush", "after_flush"),
    [
        (NFT, True, False),
        (f"{NFT}; {RELOAD_FILTER} iptables-nft-restore", False, False),
        ("iptables-nft -t nat -A OUTPUT; iptables-nft -N DOCKER", False, False),
        (LEGACY, True, True),
        (f"{LEGACY}; {RELOAD_FILTER} iptables-legacy-restore", False, False),
        (f"iptables-legacy -t nat -N OTHER; {NFT}", True, False),
        ("nft add table ip docker-bridges", True, False),
    ],
)
def test_rules_are_found_in_any_backend(script: str, before_flush: bool, after_flush: bool) -> None:
    def after(commands: str) -> bool:
        subprocess.run(["sh", "-ec", commands], check=True)
        return has_rules()

    assert run_in_new_netns(lambda: (after(script), after("nft flush ruleset"))) == (
        before_flush,
        after_flush,
    )


@pytest.mark.parametrize(
    ("flags", "config", "expected"),
    [
        ("--config-file {}", "", True),
        ("--config-file {}.missing", "", True),
        ("--config-file {}", '{"ip6tables": false}', True),
        ("--config-file {}", '{"iptables": false}', False),
        ("--config-file={}", '{"iptables": false}', False),
        ("--config-file={} --iptables=False", "{}", False),
        ("--iptables --config-file={}", "{}", True),
    ],
)
def test_setting_is_read_from_flags_and_file(tmp_path: Path, flags: str, config: str, expected: bool) -> None:
    (file := tmp_path / "daemon.json").write_text(config)
    assert manages_firewall(["dockerd", *flags.format(file).split()]) is expected
