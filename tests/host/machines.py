"""A machine as the installer sees it, before and after an installation."""

from dataclasses import replace

from swarmpy.host import probe
from swarmpy.host.changes import Remove, Run, Write
from swarmpy.host.installation import API, Machine, install

PACKAGED = probe.packaged_units()
BARE = Machine(
    kernel="6.1.0-18-amd64", systemd=True, python="/opt/v/bin/python", modules=("vxlan", "ip_vs"),
    engine_unit="ExecStart=/usr/bin/dockerd", engine_running=True, engine_version="26.1.5",
    contexts={"root": "", "dev": ""},
)  # fmt: skip


def after(machine: Machine, changes: list) -> Machine:
    files, contexts = dict(machine.files), dict(machine.contexts)
    for change in changes:
        match change:
            case Write(path, text):
                files[path] = text
            case Remove(path):
                files.pop(path, None)
            case Run(("docker", "context", verb, *_), user):
                contexts[user] = API if verb == "create" else ""
    return replace(machine, files=files, contexts=contexts)


def installed(machine: Machine) -> Machine:
    return after(machine, install(machine, PACKAGED))
