"""The findings of `swarmpy doctor`. tests/e2e/test_commands.py runs it on a real cluster."""

import socket
from dataclasses import replace
from datetime import UTC, datetime

import pytest

from swarmpy.host import probe
from swarmpy.host.checks import DENIED, MIB, Observed, findings, other_managers

ENGINE = {
    "ServerVersion": "26.1.5+dfsg1",
    "LiveRestoreEnabled": True,
    "Swarm": {"LocalNodeState": "inactive"},
}
CERTIFICATE = {"not_before": "2030-01-01T00:00:00Z", "not_after": "2030-04-01T00:00:00.123456789Z"}
NOT_IN_CLUSTER = Observed(
    now=datetime(2030, 2, 1, tzinfo=UTC), kernel="5.10.0-32-amd64", engine=ENGINE, free_bytes={"/var": 9000 * MIB},
    status={"version": "1", "node": {"state": "inactive", "manager": False, "error": "", "managers": []}},
)  # fmt: skip


def manager(total: int = 3, reachable: int = 3, error: str = "") -> Observed:
    node = {
        "state": "active",
        "manager": True,
        "error": "",
        "managers": [{}] * total,
        "certificate": CERTIFICATE,
    }
    cluster = {"available": not error, "error": error, "reachable": ["id"] * reachable}
    return replace(
        NOT_IN_CLUSTER, status={"version": "1", "node": node, "cluster": cluster},
        bound_ports=frozenset({(2377, "tcp")}), managers={"a:2377": ""},
    )  # fmt: skip


def test_a_pending_reboot_is_a_warning():
    seen = Observed(now=datetime.now(UTC), kernel="6.1", needs_reboot=True)
    assert [item.status for item in findings(seen) if item.check == "reboot"] == ["warning"]


def test_healthy_host_passes_before_and_after_joining() -> None:
    before = ["daemon", "engine", "docker swarm", "kernel", "ports", "disk", "clock"]
    assert [(finding.check, finding.status) for finding in findings(NOT_IN_CLUSTER)] == [
        (check, "ok") for check in before
    ]
    assert [finding.check for finding in findings(manager()) if finding.status == "ok"] == [
        *before,
        "quorum",
        "certificate",
    ]


@pytest.mark.parametrize(
    ("seen", "check", "status", "words"),
    [
        (
            replace(NOT_IN_CLUSTER, status=None, daemon_error="does not answer"),
            "daemon",
            "error",
            "swarmpy install",
        ),
        (
            replace(NOT_IN_CLUSTER, engine=None, engine_error="does not answer"),
            "engine",
            "error",
            "systemctl start",
        ),
        (replace(NOT_IN_CLUSTER, engine=ENGINE | {"ServerVersion": "19.03.1"}), "engine", "error", "20.10"),
        (
            replace(NOT_IN_CLUSTER, engine=ENGINE | {"ServerVersion": "29.0.4"}),
            "engine",
            "warning",
            "::ffff:",
        ),
        (
            replace(NOT_IN_CLUSTER, engine=ENGINE | {"LiveRestoreEnabled": False}),
            "engine",
            "warning",
            "live-restore",
        ),
        (
            replace(NOT_IN_CLUSTER, engine=ENGINE | {"Swarm": {"LocalNodeState": "active"}}),
            "docker swarm",
            "error",
            "leave",
        ),
        (
            replace(NOT_IN_CLUSTER, engine=None, engine_error=DENIED),
            "engine",
            "error",
            "join the group docker",
        ),
        (
            replace(NOT_IN_CLUSTER, engine_config_error="not valid JSON"),
            "engine",
            "error",
            "before the Engine restarts",
        ),
        (replace(NOT_IN_CLUSTER, kernel="4.19.0"), "kernel", "error", "5.10"),
        (replace(NOT_IN_CLUSTER, libnftables=False), "kernel", "error", "libnftables1"),
        (replace(NOT_IN_CLUSTER, haproxy=False), "haproxy", "warning", "Install the package haproxy"),
        (replace(NOT_IN_CLUSTER, keepalived=False), "keepalived", "warning", "package keepalived"),
        (replace(NOT_IN_CLUSTER, wireguard=False), "wireguard", "warning", "package wireguard-go"),
        (replace(NOT_IN_CLUSTER, drbd_utils=False), "drbd", "warning", "Install the package drbd-utils"),
        (replace(NOT_IN_CLUSTER, drbd_module=False), "drbd", "warning", "linux-modules-extra"),
        (
            replace(NOT_IN_CLUSTER, drbd_module=False, kernel="6.8.0-9-generic"),
            "drbd",
            "warning",
            "linux-image-extra-virtual",
        ),
        (
            replace(NOT_IN_CLUSTER, next_kernel_without_drbd="6.8.0-1021-aws"),
            "drbd",
            "warning",
            "linux-modules-extra-aws",
        ),
        (replace(NOT_IN_CLUSTER, restic=False), "restic", "warning", "Install the package restic"),
        (replace(NOT_IN_CLUSTER, rclone=False), "rclone", "warning", "Install the package rclone"),
        (replace(manager(), git=False), "git", "warning", "Install the package git"),
        (replace(manager(), ssh=False), "git", "warning", "Install the package openssh-client"),
        (replace(NOT_IN_CLUSTER, rsync=False), "rsync", "warning", "Install the package rsync"),
        (replace(NOT_IN_CLUSTER, missing_modules=frozenset({"vxlan"})), "kernel", "error", "vxlan"),
        (replace(NOT_IN_CLUSTER, missing_modules=frozenset({"esp4"})), "kernel", "warning", "encrypted"),
        (replace(NOT_IN_CLUSTER, missing_modules=None), "kernel", "warning", "Reboot"),
        (
            replace(NOT_IN_CLUSTER, bound_ports=frozenset({(4789, "udp"), (4789, "tcp")})),
            "ports",
            "error",
            "use: 4789/udp ",
        ),
        (replace(manager(), managers={"a:1": "refused", "b:1": ""}), "ports", "warning", "a:1: refused"),
        (replace(manager(), managers={"a:1": "timed out"}), "ports", "error", "allow TCP"),
        (replace(NOT_IN_CLUSTER, free_bytes={"/var": 500 * MIB}), "disk", "warning", "500 MiB"),
        (replace(NOT_IN_CLUSTER, free_bytes={"/var": 10 * MIB}), "disk", "error", "prune"),
        (replace(NOT_IN_CLUSTER, clock_synchronized=False), "clock", "warning", "chrony"),
        (manager(3, 2), "quorum", "warning", "2 of 3 managers are reachable, and 0 more"),
        (manager(2, 2), "quorum", "warning", "third manager"),
        (manager(error="no leader"), "quorum", "error", "--force-new-cluster"),
        (replace(manager(), now=datetime(2029, 1, 1, tzinfo=UTC)), "certificate", "error", "clock is behind"),
        (replace(manager(), now=datetime(2030, 3, 28, tzinfo=UTC)), "certificate", "warning", "2030-04-01"),
        (replace(manager(), now=datetime(2030, 5, 1, tzinfo=UTC)), "certificate", "error", "join again"),
        (replace(manager(), now=datetime(2030, 5, 1, tzinfo=UTC)), "certificate", "error", "last manager"),
    ],
)
def test_each_problem_is_found_and_names_its_fix(seen: Observed, check: str, status: str, words: str) -> None:
    [found] = [finding for finding in findings(seen) if finding.status != "ok"]
    assert (found.check, found.status) == (check, status)
    assert found.fix
    assert words in f"{found.message} {found.fix}"


def test_a_manager_does_not_test_its_own_public_address() -> None:
    managers = [{"id": "m1", "address": "192.0.2.1:2377"}, {"id": "m2", "address": "192.0.2.2:2377"}]
    assert other_managers({"id": "m1", "managers": managers}) == ["192.0.2.2:2377"]
    assert len(other_managers({"id": "w1", "managers": managers})) == 2


def test_real_ports_are_detected_and_probed() -> None:
    with socket.create_server(("127.0.0.1", 0)) as server, socket.socket() as deaf:
        deaf.bind(("127.0.0.1", 0))
        port = server.getsockname()[1]
        assert (port, "tcp") in probe.bound_ports()
        assert probe.connect_error(f"127.0.0.1:{port}") == ""
        assert probe.connect_error(f"127.0.0.1:{deaf.getsockname()[1]}") == "Connection refused"


def test_a_daemon_without_the_shutdown_unit_gets_a_warning() -> None:
    [added] = set(findings(replace(NOT_IN_CLUSTER, lacks_shutdown_unit=True))) - set(findings(NOT_IN_CLUSTER))
    assert (added.check, added.status, added.fix) == ("shutdown", "warning", "Run `swarmpy install`.")


@pytest.mark.parametrize(("buildx", "builder"), [(True, "uses BuildKit"), (False, "install docker-buildx")])
def test_a_manager_reports_its_builder(buildx: bool, builder: str) -> None:
    (finding,) = (one for one in findings(replace(manager(), buildx=buildx)) if one.check == "builder")
    assert (finding.status, builder in finding.message) == ("ok", True)
