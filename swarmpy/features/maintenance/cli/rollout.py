"""What both commands share: finding the machines, the checks, and taking one node after another."""

import socket
from collections.abc import Callable, Iterable, Iterator
from contextlib import ExitStack, contextmanager, suppress

from swarmpy.cli.format.output import align_columns, echo_lines, warn
from swarmpy.cli.parser.definitions import CommandError, ParsedArgs
from swarmpy.client.api import is_remote, path_segment
from swarmpy.client.ssh.address import SCHEME, SshAddress, parse_address
from swarmpy.features.maintenance.cli.api import Api, wait_until
from swarmpy.features.maintenance.cli.interrupts import Interrupts
from swarmpy.features.maintenance.cli.lock import Lock, locked, require_free
from swarmpy.features.maintenance.cli.machine import Machine
from swarmpy.features.maintenance.plan import order
from swarmpy.features.maintenance.plan.cluster import Cluster, Node

DEFAULT_TIMEOUT = 600 * 10**9


class Rollout:
    """One run of a command. Methods raise CommandError or Refusal."""

    def __init__(self, parsed: ParsedArgs, stack: ExitStack) -> None:
        self.parsed = parsed
        self.api = Api(parsed.host)
        self.timeout = parsed.values.get("timeout", DEFAULT_TIMEOUT) / 10**9
        self.machines: dict[str, Machine] = {}
        """By node ID."""
        self.states: dict[str, str] = {}
        """How far each node has come, by ID."""
        self.skipped: list[str] = []
        """The names of the workers that --all has left out."""
        self.unlock_key = ""
        self.lock: Lock | None = None
        self.interrupts = Interrupts(stack)
        self._stack = stack

    def connect(self, *, skip_absent: bool = False) -> Cluster:
        """Take the lock, log in to every machine and get the unlock key. Returns the cluster.

        It waits for what an interrupted run has left running, so that the plan starts from the result.
        With `skip_absent`, --all leaves out the workers that are down, unless they only need an upgrade.
        """
        cluster = self.api.poll()
        if self.parsed.get_bool("plan"):
            require_free(self.api)
        else:
            self.lock = self._stack.enter_context(locked(self.api, self.parsed.path))
        names = [text for text in self.parsed.args if not text.startswith(SCHEME)]
        wanted = [self.api.get(f"/nodes/{path_segment(name)}")["ID"] for name in names]
        for address in [parse_address(text) for text in self.parsed.args if text not in names]:
            self._log_in(cluster, address.host, self._with_user(address), None)
        selected = cluster.nodes if self.parsed.get_bool("all") else wanted
        for node in [cluster.nodes[key] for key in dict.fromkeys(selected) if key not in self.machines]:
            if skip_absent and node.is_absent_worker and node.id not in wanted:
                self._try_absent(cluster, node)
            else:
                self._log_in(cluster, node.name, self._address(node), node.id)
        if any(cluster.nodes[key].manager for key in self.machines):
            self.unlock_key = self.api.get("/swarm/unlockkey")["UnlockKey"]
        if not self.parsed.get_bool("plan"):
            for machine in self.machines.values():
                machine.await_idle(self.timeout)
        return self.api.cluster()

    def _try_absent(self, cluster: Cluster, node: Node) -> None:
        reason = "it is down"
        if node.too_old:
            try:
                self._log_in(cluster, node.name, self._address(node), node.id)
                return
            except order.Refusal as error:
                reason = str(error)
        self.skipped.append(node.name)
        warn(f"{node.name}: Skipped: {reason}")

    def _address(self, node: Node) -> SshAddress | None:
        is_local = not is_remote(self.parsed.host) and node.name == socket.gethostname()
        if is_local and self.api.get("/info")["Swarm"]["NodeID"] == node.id:
            return None
        return self._with_user(SshAddress(node.address))

    def _with_user(self, address: SshAddress) -> SshAddress:
        """Fill in --ssh-user. Parsing checks it, and an address that a node has reported."""
        return parse_address(str(address._replace(user=address.user or self.parsed.get_str("ssh-user"))))

    def _log_in(self, cluster: Cluster, name: str, address: SshAddress | None, key: str | None) -> None:
        """Log in, and make sure that the machine is a node: the one with the ID `key`, if that is given."""
        machine = Machine(name, address)
        self._stack.callback(machine.close)
        machine.say("Logging in")
        try:
            found = str(machine.swarm().get("NodeID") or "")
            hostname = machine.run("uname", ["uname", "-n"])
        except CommandError as error:
            advice = ". For another user or address, give --ssh-user or an ssh:// URL" if address else ""
            raise order.Refusal(
                f"cannot become root on {name}: {error.message.rstrip('.')}{advice}"
            ) from None
        if not found and machine.has_file("/var/lib/swarmpy/node.json"):  # its daemon is locked or down
            found = next((node.id for node in cluster.nodes.values() if node.name == hostname), "")
        if found not in cluster.nodes or key not in (None, found):
            expected = f"node {name}: give that node's address as an ssh:// URL" if key else "a node"
            raise order.Refusal(f"the machine at {address} is not {expected}")
        machine.name = cluster.nodes[found].name
        self.machines[found] = machine

    def confirm(self, steps: list[str], outages: list[str]) -> bool:
        """Print the plan, and return whether to carry it out."""
        echo_lines(["", *steps, *(f"Down for a while: {text}" for text in outages), ""])
        if self.parsed.get_bool("plan"):
            echo_lines(["This needs --allow-downtime."] if outages else [])
            return False
        self.require_consent(outages)
        return True

    def require_consent(self, outages: list[str]) -> None:
        """Refuse outages that the user has not allowed."""
        if outages and not self.parsed.get_bool("allow-downtime"):
            raise order.Refusal(f"add --allow-downtime to accept the downtime of {'; '.join(outages)}")

    def each(self, keys: Iterable[str], step: Callable[[Cluster, Node], str], last: str = "") -> None:
        """Call `step` for one node after another. It returns the node's new state."""
        assert self.lock
        left = set(keys)
        while left:
            cluster = self.api.cluster()  # the leader may have changed
            if gone := left - cluster.nodes.keys():
                raise order.Refusal(f"node {self.machines[min(gone)].name} was removed meanwhile")
            node = order.in_order((cluster.nodes[key] for key in left), last)[0]
            self.require_consent(list(filter(None, [order.quorum_outage(cluster, node)])))
            self.lock.extra = 0.0
            self.lock.renew()
            self.states[node.id] = "failed before it was changed"
            self.states[node.id] = step(cluster, node)
            left.remove(node.id)

    def hold_lock_through_restart(self, node: Node) -> None:
        """Renew the lease, for longer if the node is a manager, whose restart may prevent renewals."""
        assert self.lock
        self.lock.extra = self.timeout if node.manager else 0.0
        self.lock.renew()

    def await_ready(self, node: Node, seconds: float, version: str = "") -> None:
        """Wait until the node is Ready, with `version` if that is given. Unlocks a manager."""
        machine = self.machines[node.id]

        def obstacle() -> str:
            machine.unlock(self.unlock_key if node.manager else "")
            if (state := machine.swarm().get("LocalNodeState")) != "active":
                return f"its daemon is in the state {state}" if state else "its daemon does not answer"
            now = self.api.poll().nodes.get(node.id)
            if now is None:
                return "it was removed"
            return now.fault or (f"it runs {now.version}" if version not in ("", now.version) else "")

        wait_until(obstacle, seconds, f"{node.name} did not become Ready")

    def await_services(self, before: Cluster, node: Node) -> None:
        """Wait until all nodes that were Ready are so again, and every service is as healthy as before."""

        def obstacle() -> str:
            after = self.api.poll()
            was_ready = {key for key, item in before.nodes.items() if not item.fault}
            faults = [
                f"{item.name}: {item.fault}"
                for item in after.nodes.values()
                if item.fault and item.id in was_ready
            ]
            return "; ".join([*faults, *order.shortfalls(before, after)])

        self.machines[node.id].say("Waiting for the services")
        wait_until(obstacle, self.timeout, "the cluster did not recover")

    def report(self) -> None:
        """Print the state of each node."""
        nodes: dict[str, Node] = {}
        with suppress(CommandError):
            nodes = dict(self.api.poll().nodes)
        rows = [["NODE", "STATUS", "AVAILABILITY", "VERSION", "PROGRESS"]]
        for key, machine in sorted(self.machines.items(), key=lambda item: item[1].name):
            node = nodes.get(key)
            seen = [node.state, node.availability, node.version] if node else ["unknown"] * 3
            rows.append([machine.name, *seen, self.states.get(key, "not started")])
        warn("\n".join(["", *align_columns(rows), ""]))


@contextmanager
def rollout(parsed: ParsedArgs) -> Iterator[Rollout]:
    """Run a command. If it fails or is interrupted, say in what state each node is."""
    if not parsed.args and not parsed.get_bool("all"):
        raise CommandError("specify the nodes or --all")
    with ExitStack() as stack:
        run = Rollout(parsed, stack)
        try:
            yield run
        except (CommandError, order.Refusal) as error:
            if not run.states:
                raise CommandError(f"{parsed.path}: {error}\nNothing was changed.") from None
            run.report()
            advice = "Correct the cause, and run the command again to continue."
            raise CommandError(f"{parsed.path} stopped: {error}\n{advice}") from None
        except KeyboardInterrupt:
            if run.states:
                run.report()
                warn("Interrupted. Run the command again to continue: it waits for a step that still runs.")
            raise
