"""`swarmpy node upgrade`: install this version on all machines, then restart one daemon after another."""

from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from functools import partial
from typing import NamedTuple

from swarmpy import __version__
from swarmpy.cli import upgrade_check
from swarmpy.cli.commands.node import python_source
from swarmpy.cli.format.output import echo, echo_lines, warn
from swarmpy.cli.parser.definitions import CommandError, ParsedArgs
from swarmpy.client.api import Client
from swarmpy.features.maintenance.cli.machine import Machine
from swarmpy.features.maintenance.cli.rollout import Rollout, rollout
from swarmpy.features.maintenance.plan import downtime, order, pins
from swarmpy.features.maintenance.plan.cluster import Cluster, Node
from swarmpy.host import wheel
from swarmpy.host.changes import InstallError
from swarmpy.host.installation import SHUTDOWN_UNIT, UNIT
from swarmpy.host.versions import PREVIOUS_RELEASE
from swarmpy.model.versions import version_key

MIN_START_TIME = 20.0
"""The minimum seconds that a new daemon gets to become Ready.

If it fails, the old daemon must be back within the leader's grace period of 30 s.
"""
PARALLEL_INSTALLS = 8
_COMMAND = "/usr/local/bin/swarmpy"
_SAVED = "/opt/swarmpy/previous.tar"
_PENDING = "/run/swarmpy-upgrade.pending"
"""The file that marks an unfinished upgrade.

It holds the new version and its directory. It is removed once the new daemon has been seen Ready, or the
previous version is restored.
"""
_PREPARE = """
source "$1"
check_machine "$2"
prepare_release
"$release/bin/python" -P -c 'import swarmpy.daemon, swarmpy.cli.commands.system.install'
prepare_machine
echo "$release"
"""
_REPORT_PINS = f"""
cd "$(dirname "$(readlink {_COMMAND})")/.." && [ -e python-source ] || exit 1
[ -z "$1" ] || [ "$1" = "$(cat python-source)" ] || echo {pins.OTHER_SOURCE}
cd lib/python3*/site-packages/swarmpy/host || exit
cat python.lock requirements.lock | sha256sum
grep -E '/(python|openssl)-[0-9]' python.lock
"""
"""Describes the running release for `pins.from_report`. $1 is the source of Python that was asked for."""
_REVERT = f"""
tar -C / -xf {_SAVED} && rm -f {_PENDING} && systemctl daemon-reload && systemctl restart {UNIT.name}
"""
_SWITCH = f"""
tar -C / --ignore-failed-read -cf {_SAVED} .{UNIT} .{SHUTDOWN_UNIT} .{_COMMAND} || exit
echo "{__version__} $1" >{_PENDING} || exit
timeout "$2" "$1/bin/swarmpy" install --force && ln -sfn "$1/bin/swarmpy" {_COMMAND} && exit
echo "Returning to the previous version"
{_REVERT}
exit 1
"""
"""The script that switches a machine to the new release, and reverts if that fails.

It runs to its end even if the connection is lost.
"""
_REMOVE_OLDER = f"""
for folder in /opt/swarmpy/releases/*; do
    [ "$folder" = "$1" ] || grep -qaF "$folder/" {_SAVED} || rm -rf "$folder"
done
rm -f {_PENDING} {_SAVED}
"""


class _Release(NamedTuple):
    version: str
    directory: str


def upgrade(parsed: ParsedArgs) -> int:
    """Upgrade the nodes that run an older version, or this one with other pins."""
    choice = python_source.chosen(parsed)
    with rollout(parsed) as run:
        reader = Client(parsed.host, timeout=upgrade_check.TIMEOUT)
        if older := upgrade_check.older_nodes(reader.get):
            raise order.Refusal(upgrade_check.describe_older(older, upgrade_check.upgrade_notice(reader.get)))
        unfinished = _finish_earlier_run(run, run.connect(skip_absent=True))
        cluster = run.api.cluster()
        nodes = _outdated(run, cluster, unfinished, choice)
        if (nodes or unfinished) and not _confirm(run, cluster, nodes):
            return 0
        if nodes:
            releases = _install(run, list(nodes), choice)
            run.each(releases, partial(_switch, run, releases))
        echo(f"{', '.join(sorted(item.name for item in run.machines.values()))}: swarmpy {__version__}")
        echo_lines(upgrade_check.describe_choices(reader.get) if nodes else [])
        if run.skipped:
            names = " ".join(sorted(run.skipped))
            warn(f"Workers that are down were left out. When they are back: swarmpy node upgrade {names}")
    return 0


def _finish_earlier_run(run: Rollout, cluster: Cluster) -> set[str]:
    """Finish the upgrades that an interrupted run left behind, by keeping or reverting each new daemon.

    With --plan, change nothing, and return the IDs of those nodes.
    """
    unfinished = set()
    for key, machine in run.machines.items():
        switched = _switched_to(machine)
        if switched is None:
            continue
        node = cluster.nodes[key]
        machine.say(f"was left in its upgrade to {switched.version}; finish that")
        if run.parsed.get_bool("plan"):
            unfinished.add(key)
            continue
        run.states[key] = "upgraded, but is not Ready"
        # the cluster may already use its features, so it cannot be reverted
        if node.version == switched.version:
            run.await_ready(node, run.timeout)
        else:
            _await_or_revert(run, node, switched.version, _start_time(run))
        run.states[key] = _complete(run, cluster, node, switched)
    return unfinished


def _switched_to(machine: Machine) -> _Release | None:
    """Return the release that the machine has switched to, if nobody has confirmed or replaced it since."""
    if not machine.has_file(_PENDING):
        return None
    version, _, directory = machine.run("reading the upgrade's state", ["cat", _PENDING]).partition(" ")
    if machine.shell().run(["readlink", _COMMAND]).output != f"{directory}/bin/swarmpy":
        return None
    return _Release(version, directory)


def _outdated(run: Rollout, cluster: Cluster, unfinished: set[str], choice: str) -> dict[Node, str]:
    """Return the nodes to upgrade, in order, each with a description of its step."""
    nodes = order.in_order(cluster.nodes[key] for key in run.machines.keys() - unfinished)
    for node in nodes:
        if version_key(node.version) > version_key(__version__):
            raise order.Refusal(f"{node.name} runs {node.version}, which is newer. Use that version's CLI")
        if node.too_old:
            continue
        if node.state != "ready" and run.machines[node.id].swarm().get("LocalNodeState") != "locked":
            raise order.Refusal(f"{node.name} is {node.state}. Repair it, or name the other nodes")
    steps = {node: _step(run.machines[node.id], node, choice) for node in nodes}
    return {node: step for node, step in steps.items() if step}


def _step(machine: Machine, node: Node, choice: str) -> str:
    if node.version != __version__ or node.state != "ready":
        return f"upgrade from {node.version} to {__version__}"
    report = machine.shell().run(["bash", "-c", _REPORT_PINS, "bash", choice])
    if report.status:  # it was installed with pip
        return f"install {__version__} with another source of Python" if choice else ""
    try:
        ours = pins.from_locks(wheel.host_file("python.lock"), wheel.host_file("requirements.lock"))
    except InstallError as error:
        raise CommandError(str(error)) from None
    if reason := pins.difference(node.name, pins.from_report(report.output), ours):
        return f"install {__version__} again, with {reason}"
    return ""


def _confirm(run: Rollout, cluster: Cluster, actions: dict[Node, str]) -> bool:
    nodes = list(actions)
    steps, outages = [], []
    for number, node in enumerate(nodes, 1):
        steps.append(f"{number}. {node.name}: {actions[node]}")
        losses = () if node.too_old else downtime.losses(run.api.findings(node.id))
        steps += (f"   only if it does not come back: {text}" for text in losses)
        outages.append(order.quorum_outage(cluster, node, [item.id for item in nodes[: number - 1]]))
    if any(node.version == PREVIOUS_RELEASE and not node.too_old for node in cluster.managers):
        steps.append(f"The managers can be downgraded to {PREVIOUS_RELEASE} until the last one is upgraded.")
    return run.confirm(steps, list(filter(None, outages)))


def _install(run: Rollout, nodes: list[Node], choice: str) -> dict[str, str]:
    """Install the version beside the running one, and return its directory by node ID."""
    try:
        files = {"install.sh": wheel.host_file("install.sh"), wheel.WHEEL_NAME: wheel.build_wheel()}
    except InstallError as error:
        raise CommandError(str(error)) from None

    def install(node: Node) -> str:
        machine = run.machines[node.id]
        run.states[node.id] = "installation failed, daemon untouched"
        machine.say(f"Installing swarmpy {__version__}")
        directory = machine.shell().upload(files)
        words = ["bash", "-c", _PREPARE, "bash", *(f"{directory}/{name}" for name in files)]
        output = machine.run_step(
            f"the installation on {node.name}", [*python_source.environment(choice), *words]
        )
        run.states[node.id] = "not started"
        return output.splitlines()[-1]

    with ThreadPoolExecutor(PARALLEL_INSTALLS) as pool:
        return dict(zip((node.id for node in nodes), pool.map(install, nodes), strict=True))


def _start_time(run: Rollout) -> float:
    heartbeat: int = (run.api.get("/swarm")["Spec"].get("Dispatcher") or {}).get("HeartbeatPeriod", 0)
    return max(MIN_START_TIME, 0.75 * heartbeat / 10**9)


def _switch(run: Rollout, releases: dict[str, str], before: Cluster, node: Node) -> str:
    machine = run.machines[node.id]
    seconds = _start_time(run)
    run.hold_lock_through_restart(node)
    # an interrupt here could leave a manager locked, or a broken daemon installed
    with run.interrupts.deferred():
        machine.say("Restarting the daemon")
        run.states[node.id] = "restarting"
        words = ["bash", "-c", _SWITCH, "bash", releases[node.id], f"{2 * seconds:g}"]
        try:
            machine.run_step("starting it", words)
        except CommandError as error:
            machine.await_idle(run.timeout)  # perhaps only ssh has ended, as it does at Ctrl-C
            if _switched_to(machine) is None:
                raise _await_previous(run, node, error) from None
        _await_or_revert(run, node, __version__, seconds)
        run.states[node.id] = "upgraded"
    return _complete(run, before, node, _Release(__version__, releases[node.id]))


def _await_or_revert(run: Rollout, node: Node, version: str, seconds: float) -> None:
    machine = run.machines[node.id]
    try:
        run.await_ready(node, seconds, version)
    except CommandError as error:
        if _is_too_late_to_revert(run, node, version):
            run.states[node.id] = "upgraded, but is not Ready"
            run.await_ready(node, run.timeout, version)
            return
        run.states[node.id] = "failed, and did not return to its previous version"
        machine.say(f"Returning to swarmpy {node.version}")
        machine.run_step("returning to the previous version", ["bash", "-c", _REVERT])
        raise _await_previous(run, node, error) from None


def _is_too_late_to_revert(run: Rollout, node: Node, version: str) -> bool:
    """Return whether the cluster would refuse the node's previous version."""
    with suppress(CommandError):
        return node.too_old or (node.version != version and run.api.poll().is_upgraded_to(version))
    return False


def _await_previous(run: Rollout, node: Node, cause: CommandError) -> CommandError:
    """Wait until the previous version is Ready again, and return the error that ends the run."""
    run.states[node.id] = "failed, and did not return to its previous version"
    if not node.too_old:
        run.await_ready(node, run.timeout, node.version)
    run.states[node.id] = "failed, and returned to its previous version"
    return CommandError(
        f"{node.name} is back on {node.version}, because the new daemon failed: {cause.message}\nSee "
        "`journalctl -u swarmpy` there. A slow machine gets more time with a longer `swarm update "
        "--dispatcher-heartbeat`."
    )


def _complete(run: Rollout, before: Cluster, node: Node, release: _Release) -> str:
    machine = run.machines[node.id]
    run.states[node.id] = "upgraded, but the cluster has not recovered"
    machine.run_step("removing older versions", ["bash", "-c", _REMOVE_OLDER, "bash", release.directory])
    run.await_services(before, node)
    machine.say(f"Ready with swarmpy {release.version}")
    return "upgraded"
