"""`swarmpy node reboot`: empty, patch and reboot one machine after another."""

import time
from collections.abc import Callable, Iterable
from contextlib import suppress
from dataclasses import replace
from functools import partial

from swarmpy.cli import upgrade_check
from swarmpy.cli.commands.propagation import wait_for_nodes
from swarmpy.cli.commands.service.rebalance import rebalance
from swarmpy.cli.commands.volumes.transfer import move_all
from swarmpy.cli.format.output import echo, warn
from swarmpy.cli.parser.definitions import CommandError, ParsedArgs
from swarmpy.features.maintenance.cli import marks
from swarmpy.features.maintenance.cli.api import wait_until
from swarmpy.features.maintenance.cli.dns import await_replacement, await_withdrawal
from swarmpy.features.maintenance.cli.machine import Machine
from swarmpy.features.maintenance.cli.rollout import Rollout, rollout
from swarmpy.features.maintenance.plan import dns, downtime, order, resume
from swarmpy.features.maintenance.plan.cluster import Cluster, Node
from swarmpy.host import kernels
from swarmpy.host.installation import REBOOT_REQUIRED
from swarmpy.model.labels.reboot import Reboot
from swarmpy.model.reasons import DepartureReason

NOTICE_TIME = 5 * 10**9
"""The default of --load-balancer-wait."""
RETRY_INTERVAL = 5.0
_USER_COMMAND = """
export DEBIAN_FRONTEND=noninteractive APT_CONFIG=/run/swarmpy-apt.conf
echo 'DPkg::Options { "--force-confold"; }; DPkg::Lock::Timeout "600";' >"$APT_CONFIG" &&
    sh -c "$1" && rm -f "$2"
"""
"""Nobody can answer dpkg, so it keeps edited files. --force-confdef would overrule a --force-confnew."""


def reboot(parsed: ParsedArgs) -> int:
    """Return to service what an earlier run has left, and then reboot the nodes that are due."""
    with rollout(parsed) as run:
        if older := upgrade_check.older_nodes(run.api.client.get):
            raise order.Refusal(upgrade_check.describe_older(older))
        work = _find_work(run, run.connect())
        _finish_earlier_run(run, work)
        if not (work.due or work.unfinished):
            echo("No node needs a reboot.")
            return 0
        own = next((key for key in work.due if run.machines[key].is_this_one()), "")
        if not _confirm(run, run.api.cluster(), work, own):
            return 0
        for key in run.machines.keys() - work.due:
            run.states.setdefault(key, "nothing left to do")
        marks.write(run.machines, work, _request(run).run)
        run.each(work.due, partial(_take, run, own), own)
        if own and run.states[own] == "emptied":
            return _reboot_this_machine(run, own)
        _rebalance(run)
        if not work.due:
            advice = (
                "Run the command again for a new run." if work.is_continued else "No node needs a reboot."
            )
            echo(f"This only finished the earlier run. {advice}")
        echo("Done.")
    return 0


def _request(run: Rollout) -> resume.Request:
    parsed = run.parsed
    return resume.Request(frozenset(run.machines), parsed.get_str("run"), parsed.get_bool("if-required"))


def _find_work(run: Rollout, cluster: Cluster) -> resume.Work:
    request = _request(run)
    found = {key: marks.read(machine, request.run) for key, machine in run.machines.items()}
    work = resume.plan(request, cluster, found)
    if work.is_continued:
        echo("Continuing an earlier run.")
    if work.passed_over:
        names = _listed(cluster.nodes[key].name for key in work.passed_over)
        echo(
            f"A run with other nodes or options did not get to reboot {names}. This one follows only its own."
        )
    return work


def _listed(names: Iterable[str]) -> str:
    return ", ".join(sorted(names))


def _finish_earlier_run(run: Rollout, work: resume.Work) -> None:
    """Return to service the nodes that an interrupted run left unfinished.

    This takes nothing down, so it needs no consent, and the new work is planned on a whole cluster.
    """
    for key in sorted(work.unfinished):
        machine = run.machines[key]
        state = "was left before its reboot" if machine.has_file(marks.MARKER) else "has rebooted"
        machine.say(f"{state}; return it to service")
        if run.parsed.get_bool("plan"):
            continue
        cluster = run.api.cluster()
        node = cluster.nodes[key]
        # The earlier run's count of tasks is lost, and these services may be waiting for the node.
        waiting = {
            one.id: replace(one, running=one.total) for one in cluster.services.values() if one.volume_wait
        }
        before = replace(cluster, services={**cluster.services, **waiting})
        _await_node(run, node, state)
        replicated = downtime.paired_with(run.api.volumes(), cluster, key)
        original = resume.original_availability(node)
        _return_to_service(run, before, replace(node, availability=original), replicated)
        run.states[key] = "returned to service"


def _confirm(run: Rollout, cluster: Cluster, work: resume.Work, own: str) -> bool:
    nodes = order.in_order((cluster.nodes[key] for key in work.due), own)
    action = "run the command, and reboot" if run.parsed.get_str("run") else "reboot"
    if run.parsed.get_bool("if-required"):
        action += " if required"
    steps, outages = [], []
    for number, node in enumerate(nodes, 1):
        if node.fault and node.id not in work.unfinished:
            raise order.Refusal(f"{node.name} is not Ready: {node.fault}. Repair it, or name the other nodes")
        if not run.parsed.get_str("run"):  # which may install the module, or repair the installation
            _require_startable(run.machines[node.id])
            _require_drbd(run, node)
        steps.append(f"{number}. {node.name}: move its tasks away, {action}")
        repaired = work.unfinished | {item.id for item in nodes[: number - 1]}
        outages.append(order.quorum_outage(cluster, node, repaired))
        outages += _outages(run, cluster, node)
    if own and run.unlock_key and cluster.nodes[own].manager:
        raise order.Refusal(
            f"this command runs on {cluster.nodes[own].name}, and could not unlock it after its reboot. Run "
            "it on another machine, or name the other nodes"
        )
    if own:
        steps.append(
            f"This command runs on {nodes[-1].name}, which it reboots only when all others are done."
        )
    return run.confirm(steps, list(filter(None, outages)))


def _outages(run: Rollout, cluster: Cluster, node: Node) -> list[str]:
    workload = run.api.workload(node.id)
    move_volumes = run.parsed.get_bool("move-volumes")
    found = downtime.outages(cluster, node, workload, move_volumes=move_volumes)
    found = {f"service {name}": reason for name, reason in found.items()}
    found |= dns.outages(run.api.addresses(), node.id)
    return [f"{name}, with {node.name}: {reason}" for name, reason in sorted(found.items())]


def _require_drbd(run: Rollout, node: Node) -> None:
    """Refuse a reboot after which the node could not attach its copies of replicated volumes."""
    release = run.machines[node.id].run("checking the kernel", ["sh", "-c", kernels.NEWEST_WITHOUT_DRBD])
    if release and (names := downtime.copies_on(run.api.volumes(), node.id)):
        raise order.Refusal(
            f"{node.name} would boot Linux {release}, which has no DRBD, and could not use its copy of "
            f"{_listed(names)}. Remove that kernel there, or add the module. {kernels.modules_fix(release)}"
        )


def _require_startable(machine: Machine) -> None:
    """Refuse a reboot after which the daemon could not start. Printing its help imports all of it."""
    result = machine.shell().run(["swarmpy", "daemon", "--help"])
    if result.status:
        cause = result.output.rpartition("\n")[2]
        raise order.Refusal(
            f"swarmpy would not start on {machine.name} after a reboot: {cause}. If an upgrade has removed "
            "its Python, run deploy/install.sh there again"
        )


def _take(run: Rollout, own: str, before: Cluster, node: Node) -> str:
    """Take one node through all steps, and return its state."""
    machine = run.machines[node.id]
    replicated = run.api.replicated_volumes()
    try:
        is_needed = _prepare(run, before, node)
        if is_needed:
            await_withdrawal(run, node, partial(_renew_announcement, run, node))
            _announce_reboot(run, node)
    except BaseException:  # also an interrupt, or a failed write to a terminal that is gone
        _call_off(run, node)
        raise
    if is_needed and node.id == own:
        return "emptied"
    if is_needed:
        run.states[node.id] = "did not come back from its reboot"
        try:
            _systemctl_reboot(machine, run.timeout, partial(_announce_reboot, run, node))
        except CommandError, order.Refusal:  # after an interrupt it may be rebooting, so its tasks wait on
            _call_off(run, node)
            raise
        wait_until(partial(_why_not_rebooted, machine), run.timeout, f"{node.name} did not come back")
    else:
        machine.run("marking the machine", ["rm", "-f", marks.MARKER])
    state = "rebooted" if is_needed else "needs no reboot"
    _await_node(run, node, state)
    _return_to_service(run, before, replace(node, reboot=None), replicated)
    machine.say(state.capitalize())
    return state


def _call_off(run: Rollout, node: Node) -> None:
    run.states[node.id] = "failed before its reboot"
    with run.interrupts.deferred(), suppress(CommandError):
        run.api.announce(node.id, node.availability, None)


def _await_node(run: Rollout, node: Node, state: str) -> None:
    run.states[node.id] = f"{state}, but is not Ready"
    run.machines[node.id].say("Waiting until the node is Ready")
    run.await_ready(node, run.timeout)
    run.states[node.id] = f"{state}, but the cluster has not recovered"


def _return_to_service(run: Rollout, before: Cluster, node: Node, replicated: set[str]) -> None:
    """Give the node back `node.availability`, once the services and these volumes have recovered."""
    if node.availability != "drain":  # the tasks that have waited cannot start on a paused node
        planned = _planned(run, node.availability)
        if node.reboot:  # with this run's ID, the next run would take this one's work for done
            planned = planned._replace(run=node.reboot.run)
        run.api.announce(node.id, "active", planned)
    run.await_services(before, node)
    wait_until(partial(_why_not_in_sync, run, replicated), run.timeout, "the volumes did not catch up")
    wait_for_nodes(run.api.client)
    run.api.announce(node.id, node.availability, None)
    if run.parsed.has("load-balancer-wait"):
        _await_load_balancer(run, node, time.monotonic(), lambda: None)


def _await_load_balancer(run: Rollout, node: Node, since: float, renew: Callable[[], None]) -> None:
    """Give an external load balancer time to notice that the node's health path changed at `since`."""
    noticed_at = since + run.parsed.values.get("load-balancer-wait", NOTICE_TIME) / 10**9
    if run.parsed.has("load-balancer-wait"):
        run.machines[node.id].say("Waiting for the load balancer")
    while (seconds := noticed_at - time.monotonic()) > 0:
        renew()
        time.sleep(min(seconds, run.timeout / 2))


def _planned(run: Rollout, restore: str) -> Reboot:
    until = run.api.cluster().now + int(run.timeout * 10**9)
    return Reboot(_request(run).run, until, "" if restore == "drain" else restore)


def _prepare(run: Rollout, cluster: Cluster, node: Node) -> bool:
    """Empty the node and run the user's command. Returns whether the machine is to be rebooted."""
    machine = run.machines[node.id]
    await_replacement(run, node)
    outages = _outages(run, cluster, node)  # tasks have moved since the plan
    run.require_consent(outages)
    for text in outages:
        machine.say(f"Down for a while: {text}")
    if run.parsed.get_bool("move-volumes"):
        move_all(run.parsed.host, node.id)
    machine.say("Moving its tasks away")
    availability = downtime.availability_for(cluster, node)
    run.api.announce(node.id, availability, _planned(run, node.availability))
    left_at = time.monotonic()
    wait_until(partial(_why_not_empty, run, node), run.timeout, f"the tasks did not leave {node.name}")
    wait_for_nodes(run.api.client)
    run_command(machine, _request(run))
    _require_startable(machine)
    machine.unlock(run.unlock_key if node.manager else "")  # the command may have restarted the daemon
    _await_load_balancer(run, node, left_at, partial(_renew_announcement, run, node))
    return not run.parsed.get_bool("if-required") or machine.has_file(REBOOT_REQUIRED)


def run_command(machine: Machine, request: resume.Request) -> None:
    """Run the user's command, unless it has already succeeded there in this run."""
    pending = marks.command_file(request.run)
    if not request.command:
        machine.run("marking the machine", ["rm", "-f", pending])
    elif machine.has_file(pending):
        machine.say(f"Running {request.command}")
        words = ["sh", "-c", _USER_COMMAND, "sh", request.command, pending]
        machine.run_step("the command", words, lambda line: machine.say(f"  {line}"))
    else:
        machine.say("The command has already succeeded")


def _why_not_empty(run: Rollout, node: Node) -> str:
    """Describe a task that the node's drain must still wait for, or return "" if there is none.

    A task that has left is not waited for if no node can take its replacement. If that causes an outage, the
    check for downtime has already reported it.
    """
    for task in run.api.client.get(f"/swarmpy/v1/nodes/{node.id}/progress")["tasks"]:
        is_unplaced = task["replacement"] in ("new", "pending")
        is_held = task["reason"] == DepartureReason.SERVES_ROUTES
        if not (is_unplaced and task["left"]) and not (is_held and run.parsed.get_bool("allow-downtime")):
            return f"{task['name']}: {task.get('error') or task['detail']}"
    return ""


def _why_not_in_sync(run: Rollout, replicated: set[str]) -> str:
    """Name a volume of `replicated` that lacks a second current copy, or return "".

    The next node may have the only current copy of a volume until this one has caught up.
    """
    behind = replicated - run.api.replicated_volumes() if replicated else ()
    return f"volume {min(behind)} has only one current copy" if behind else ""


def _renew_announcement(run: Rollout, node: Node) -> None:
    run.api.announce(node.id, run.api.cluster().nodes[node.id].availability, _planned(run, node.availability))


def _announce_reboot(run: Rollout, node: Node) -> None:
    """Check again, since the user's command may have taken long or installed a kernel."""
    _require_startable(run.machines[node.id])
    _require_drbd(run, node)
    cluster = run.api.cluster()
    order.quorum_outage(cluster, cluster.nodes[node.id])
    run.hold_lock_through_restart(node)
    run.api.announce(node.id, cluster.nodes[node.id].availability, _planned(run, node.availability))


def _systemctl_reboot(machine: Machine, seconds: float, check_again: Callable[[], None]) -> None:
    """Ask for the reboot until systemd accepts it. From version 257 on, it refuses while apt runs dpkg."""
    machine.say("Rebooting")
    deadline = time.monotonic() + seconds
    reported = None
    while True:
        shell = machine.shell()
        try:
            result = shell.run(["systemctl", "reboot"])
        except CommandError:  # the shutdown has ended the session
            return
        if not 0 < result.status < 128:
            return
        if time.monotonic() > deadline:
            raise CommandError(f"`systemctl reboot` failed for {seconds:g} s: {result.output}")
        if result.output != reported:
            reported = result.output
            machine.say(f"Trying again, because the reboot was refused: {' '.join(reported.split())}")
        time.sleep(RETRY_INTERVAL)
        check_again()


def _why_not_rebooted(machine: Machine) -> str:
    result = machine.shell(quiet=True).run(["sh", "-c", f"test -e {marks.MARKER} || echo rebooted"])
    return "" if result.output == "rebooted" else "it has not shut down"


def _rebalance(run: Rollout) -> None:
    echo("Rebalancing")
    parsed = ParsedArgs("swarmpy service rebalance", run.parsed.host)
    parsed.values["all"] = True
    run.states.clear()  # so that nothing advises a second run, which would reboot every node again
    is_done = False
    try:
        with suppress(CommandError):
            is_done = not rebalance(parsed)
    finally:
        if not is_done:
            warn("Warning: the rebalance did not finish; run `swarmpy service rebalance --all`")


def _reboot_this_machine(run: Rollout, key: str) -> int:
    """Reboot the machine that runs this command, as the last step.

    The command ends with it, so the node's availability is restored and the lock released beforehand.
    """
    node = run.api.cluster().nodes[key]
    run.api.announce(key, (node.reboot and node.reboot.restore) or node.availability, _planned(run, ""))
    echo(f"The others are done. Once {node.name} is back, repeat the command within a day to rebalance.")
    assert run.lock
    run.lock.release()
    _systemctl_reboot(run.machines[key], run.timeout, partial(_require_startable, run.machines[key]))
    return 0
