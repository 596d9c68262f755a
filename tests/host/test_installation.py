"""The plans of `swarmpy install` and `uninstall`. `make test-vagrant` runs them on real machines."""

import json
import os
import subprocess
from dataclasses import replace
from pathlib import Path

import pytest

from swarmpy.host import probe
from swarmpy.host.changes import InstallError, Remove, Run, Write
from swarmpy.host.installation import (
    API,
    DAEMON_JSON,
    KERNEL_HOOK,
    MODULES,
    REBOOT_REQUIRED,
    RECORD,
    SHUTDOWN_UNIT,
    UNIT,
    Machine,
    install,
    uninstall,
)
from tests.host.machines import BARE, PACKAGED, after, installed


def with_config(text: str) -> Machine:
    return replace(BARE, files={DAEMON_JSON: text})


def test_it_installs_the_unit_the_modules_live_restore_and_contexts() -> None:
    machine = installed(BARE)
    assert (
        '\nExecStart="/opt/v/bin/python" -P -m swarmpy daemon --group docker $SWARMPY_OPTS\n'
        in machine.files[UNIT]
    )
    assert machine.files[MODULES].splitlines()[1:] == ["vxlan", "ip_vs"]
    assert json.loads(machine.files[DAEMON_JSON]) == {"live-restore": True}
    assert machine.contexts == {"root": API, "dev": API}
    assert Run(("systemctl", "reload", "docker.service")) in install(BARE, PACKAGED)


def test_a_new_kernel_asks_for_a_reboot(tmp_path: Path) -> None:
    [hook] = [change for change in install(BARE, PACKAGED) if str(change) == f"create {KERNEL_HOOK}"]
    text = hook.text.replace(REBOOT_REQUIRED, str(tmp_path / "required"))
    replace(hook, path=tmp_path / "hooks" / hook.path.name, text=text).apply()
    subprocess.run([tmp_path / "hooks" / hook.path.name, "6.12.0", "/boot/vmlinuz-6.12.0"], check=True)
    assert (tmp_path / "required").exists()


def test_an_upgrade_restarts_the_daemon_but_never_the_engine() -> None:
    changes = install(
        replace(installed(BARE), python="/opt/100%/bin/python", engine_live_restore=True), PACKAGED
    )
    [unit] = [change for change in changes if isinstance(change, Write)]
    assert [line[:25] for line in unit.diff()] == ['-ExecStart="/opt/v/bin/py', '+ExecStart="/opt/100%%/bi']
    commands = [
        change.command[1:]
        for change in changes
        if isinstance(change, Run) and change.command[0] == "systemctl"
    ]
    assert ("restart", "swarmpy.service") in commands
    assert [command for command in commands if "docker.service" in command] == []


@pytest.mark.parametrize(
    "config", [{}, {"log-opts": {"tag": "é"}, "mtu": 1400}, {"live-restore": False}, {"live-restore": True}]
)
def test_other_keys_are_kept_and_uninstalling_restores_the_file(config: dict) -> None:
    machine = installed(installed(with_config(json.dumps(config))))
    assert json.loads(machine.files[DAEMON_JSON]) == config | {"live-restore": True}
    left = after(machine, uninstall(machine, force=False))
    assert {path: json.loads(text) for path, text in left.files.items()} == {DAEMON_JSON: config}


def test_an_upgrade_adds_the_shutdown_unit_before_the_restart_that_starts_it() -> None:
    old = installed(BARE)
    old = replace(old, files={path: text for path, text in old.files.items() if path != SHUTDOWN_UNIT})
    changes = install(old, PACKAGED)
    written = changes.index(Write(SHUTDOWN_UNIT, PACKAGED[SHUTDOWN_UNIT], None))
    assert written < changes.index(Run(("systemctl", "daemon-reload")))
    [wants] = [line for line in PACKAGED[UNIT].splitlines() if line.startswith("Wants=")]
    assert SHUTDOWN_UNIT.name in wants.split()


def test_uninstalling_undoes_everything() -> None:
    machine = installed(BARE)
    assert after(machine, uninstall(machine, force=False)) == BARE
    assert uninstall(BARE, force=False) == []


def test_uninstalling_removes_the_directories_that_systemd_creates_for_the_unit() -> None:
    settings = dict(line.split("=", 1) for line in PACKAGED[UNIT].splitlines() if "Directory=" in line)
    changes = uninstall(installed(BARE), force=False)
    stopped = changes.index(Run(("systemctl", "disable", "--now", "swarmpy.service")))
    assert Remove(Path("/run", settings.pop("RuntimeDirectory"))) in changes[stopped:]
    assert Remove(Path("/var/lib", settings.pop("StateDirectory"))) in changes[stopped:]
    assert settings == {}


def test_keys_added_after_installing_survive_uninstalling() -> None:
    machine = installed(BARE)
    machine = replace(machine, files=machine.files | {DAEMON_JSON: '{"live-restore": true, "debug": true}'})
    assert json.loads(after(machine, uninstall(machine, force=False)).files[DAEMON_JSON]) == {"debug": True}


def test_an_engine_with_the_flag_gets_no_conflicting_key() -> None:
    assert DAEMON_JSON not in installed(replace(BARE, engine_unit="ExecStart=dockerd --live-restore")).files
    assert DAEMON_JSON in installed(replace(BARE, engine_unit='#DOCKER_OPTS="--live-restore"')).files


def test_a_users_own_context_of_that_name_is_left_alone() -> None:
    machine = installed(replace(BARE, contexts={"dev": "ssh://elsewhere"}))
    assert after(machine, uninstall(machine, force=False)).contexts == {"dev": "ssh://elsewhere"}


@pytest.mark.parametrize(
    ("machine", "message"),
    [
        (with_config('{"debug": yes}'), "daemon.json is not valid JSON .*line 1 column 11"),
        (with_config("[]"), "must hold a JSON object"),
        (replace(BARE, kernel="5.4.0-150-generic"), "needs 5.10 or newer"),
        (replace(BARE, systemd=False), "systemd is not running"),
        (replace(BARE, engine_unit=""), "no docker.service"),
        (replace(BARE, engine_version="19.03.15"), "needs 20.10 or newer"),
        (replace(BARE, engine_in_swarm=True), "docker swarm leave"),
        (
            replace(BARE, files={UNIT: "ExecStart=/usr/bin/env swarmpy daemon --state-dir /srv/s\n"}),
            "--state-dir /srv/s",
        ),
        (
            replace(BARE, files={UNIT: PACKAGED[UNIT].replace("$SWARMPY_OPTS", "$SWARMPY_OPTS -x")}),
            r"custom options to the daemon \(-x\)",
        ),
        (replace(BARE, files={RECORD: "{"}), "is damaged"),
    ],
)
def test_unmet_preconditions_are_rejected(machine: Machine, message: str) -> None:
    with pytest.raises(InstallError, match=message):
        install(machine, PACKAGED)


@pytest.mark.parametrize(
    "unit", ["ExecStart=/usr/bin/env swarmpy daemon\n", PACKAGED[UNIT]], ids=["0.1.0", "packaged"]
)
def test_a_unit_that_was_copied_by_hand_is_replaced(unit: str) -> None:
    assert installed(replace(BARE, files={UNIT: unit})).files[UNIT] == installed(BARE).files[UNIT]


def test_a_member_is_uninstalled_only_by_force_and_keeps_its_state() -> None:
    member = replace(installed(BARE), in_cluster=True)
    with pytest.raises(InstallError, match="swarmpy leave"):
        uninstall(member, force=False)
    removed = [str(item.path) for item in uninstall(member, force=True) if isinstance(item, Remove)]
    assert str(UNIT) in removed
    assert not [path for path in removed if path.startswith(("/var", "/run"))]


def test_writing_follows_a_link_and_keeps_the_mode(tmp_path: Path) -> None:
    real, link = tmp_path / "real", tmp_path / "link"
    real.touch(0o600)
    link.symlink_to(real)
    Write(link, "new", "").apply()
    assert (link.is_symlink(), real.read_text(), real.stat().st_mode & 0o777) == (True, "new", 0o600)
    assert sorted(os.listdir(tmp_path)) == ["link", "real"]


def test_non_empty_directory_is_not_removed(tmp_path: Path) -> None:
    (tmp_path / "data").touch()
    Remove(tmp_path).apply()
    assert (tmp_path / "data").exists()


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig"])
def test_files_saved_on_windows_are_read(tmp_path: Path, encoding: str) -> None:
    path = tmp_path / "daemon.json"
    path.write_bytes('{"a": "é"}\r\n'.encode(encoding))
    assert json.loads(probe.files([path, tmp_path / "absent"])[path]) == {"a": "é"}


def test_modules_are_found_in_the_index_or_the_configuration(tmp_path: Path) -> None:
    assert probe.missing_modules(tmp_path) is None
    index = tmp_path / "lib/modules" / os.uname().release
    index.mkdir(parents=True)
    (index / "modules.dep").write_text("kernel/net/vxlan/vxlan.ko.zst: kernel/net/ipv4/esp4.ko\n")
    (index / "modules.builtin").write_text("kernel/net/bridge/bridge.ko\n")
    (tmp_path / "boot").mkdir()
    (tmp_path / f"boot/config-{os.uname().release}").write_text("#\nCONFIG_VETH=y\nCONFIG_IP_VS=m\n")
    assert probe.loadable_modules(tmp_path) == ("vxlan",)
    assert probe.missing_modules(tmp_path) == probe.MODULES.keys() - {"vxlan", "bridge", "veth"}
