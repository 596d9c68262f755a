"""Simulates an owner and a deployer, who manage their data with the CLI and run the commands it prints."""

import asyncio
import math
import random
import re
from collections import Counter
from collections.abc import Awaitable, Callable, Collection
from dataclasses import dataclass, field, replace
from datetime import UTC, datetime
from typing import Any, Protocol

from swarmpy.sim.checkers.rows import DAY, WEEK, Contents, Ledger, Replacement, UndoCommand
from swarmpy.sim.fakes.environment import SimMachine, Simulation
from swarmpy.sim.fakes.terminal import Output
from swarmpy.sim.runtime.clock import EPOCH_NS
from swarmpy.sim.workloads.shops import (
    BAD_JOB,
    BAD_WEB,
    GOOD_JOB,
    GOOD_WEB,
    LAYOUTS,
    Applications,
    Code,
    Shop,
    migration_of,
)

OWNER, DEPLOYER = "root", "dana"
LOOKALIKE = "acme_prod"
"""A stack of the owner whose volume names could also belong to the deployer's stack, acme."""
RECEIVER = "json://owner.test"
FAULT_RATE = 0.4
"""The share of commands during which a fault strikes."""
HOUR = 3600.0
KEPT_RELEASES = 10
NODE_DOWN_SECONDS = 12.0
CLOCK_ERROR = 2.5
"""Seconds by which a time that the cluster shows may be off: its clocks are skewed, and it rounds."""
_IMPORTED = b" imported"
_COMMITS: tuple[dict[str, str], ...] = ({}, {}, {"job": BAD_JOB}, {"job": BAD_JOB}, {"web": BAD_WEB})
"""The kinds of commit to draw from, each given as the images that are broken in it."""
_ROLLBACK = re.compile(r"swarmpy stack rollback --data (?:--to \d+|--at \w+)(?: acme\w*)+")
_RETURN = re.compile(r"swarmpy (?:stack rollback --data|service restore) ")
_UNDO_OF_RETURN = re.compile(r"For the data of .*, from before that:\n +(swarmpy .*)")
_RESTORE = re.compile(
    r"swarmpy snapshot restore(?: --overwrite| --(?:at|from|node) [\w:-]+)+ ([a-z\d/][\w/.-]*\w)"
)
_RESTORE_NODE = re.compile(r"swarmpy snapshot restore --from \w+(?=')")
_DATA_ALONE = re.compile(r"may have migrated the other data.* the data alone with '(.*?)'")
_UNCHANGED = re.compile(r"has not changed|Nothing was changed")
_CHECKPOINT = re.compile(r"'(swarmpy service restore \w+)' to return to the image and the data of (.*?) UTC")
_GONE = re.compile(r"snapshot.* (erased|lost)\b", re.IGNORECASE)
SNAPSHOT_ID = re.compile(r"\b[Ss]napshot ([0-9a-z]{12,25})\b")


class Cluster(Protocol):
    """What the scenario does for the users."""

    async def run_cli(self, user: str, command: str, stdin: bytes = b"") -> Output:
        """Run a command line on a manager."""

    async def create_deployer(self) -> None:
        """Create the deployer of the stack acme."""

    async def get(self, user: str, path: str) -> Any:
        """Return the JSON at a path of the API."""

    async def strike(self) -> None:
        """Inject a fault soon, and undo it after a while."""

    async def settle(self) -> None:
        """End all faults, and wait until no operation is under way."""


@dataclass(frozen=True, slots=True)
class Result:
    """What came of a command. `is_disturbed` means that a fault may explain a failure."""

    output: Output
    is_disturbed: bool
    replacements: list[Replacement]


@dataclass(slots=True)
class _Releases:
    """What a user remembers of a stack's releases."""

    code: Code = field(default_factory=Code)
    undo: UndoCommand | None = None
    """The rows that a plain `rollback --data` must restore, or None if the manual does not specify them."""
    returned: UndoCommand | None = None
    """The rows that the undo of the last `rollback --data` or `service restore` must restore.

    None if, after a fault, it is unknown which command was the last to take effect.
    """
    is_failing: bool = False
    deployed_at: float = math.inf
    """Since when the stack has had all its volumes."""


class Owner:
    """Takes one step at a time, and checks its outcome against the ledger."""

    def __init__(
        self,
        sim: Simulation,
        rng: random.Random,
        cluster: Cluster,
        ledger: Ledger,
        applications: Applications,
    ) -> None:
        self._sim = sim
        self._rng = rng
        self._cluster = cluster
        self._ledger = ledger
        self._applications = applications
        layout = LAYOUTS[int(sim.seed) % len(LAYOUTS)]
        self.shops = [
            Shop("acme", DEPLOYER, is_routed=rng.random() < 0.5, layout=layout),
            Shop(rng.choice((LOOKALIKE, "acmeblog")), OWNER, is_routed=rng.random() < 0.5, layout=layout),
        ]
        self._favourite = rng.choice(self.shops)
        self._releases = {shop.name: _Releases() for shop in self.shops}
        self._undo_commands: list[UndoCommand] = []
        self._outdated_undos: set[str] = set()
        """Those of `_partial_undos` after which all of the stack's data was returned."""
        self._partial_undos: dict[str, int] = {}
        """The commands that undo a return of only some of the data.

        Each has the number of containers that had started when it was printed.
        """
        self._version = 1
        self._held: set[str] = set()
        """The web images that wait for a job that always fails."""
        self.counts = Counter[str]()
        steps: dict[Callable[[Shop], Awaitable[None]], int] = {
            self._release: 5,
            self._deploy_again: 2,
            self._use_dashboard: 2,
            self._undo_releases: 2,
            self._run_any_undo: 5,
            self._take_snapshot: 2,
            self._import: 1,
            self._move: 2,
            self._remove: 1,
            self._skip_time: 1,
        }
        self._steps = [step for step, weight in steps.items() for _ in range(weight)]

    async def begin(self) -> None:
        """Deploy both stacks.

        The owner's stack is deployed before the deployer's user exists, and may begin with imported data.
        """
        run = self._cluster.run_cli
        delegated, own = self.shops
        await run(OWNER, f"swarmpy notify add {RECEIVER}")
        binds = "".join(f" bind={path}" for path in delegated.folders.values())
        await run(OWNER, f"swarmpy grant add acme host=acme.test{binds}")
        if self._rng.random() < 0.3:
            volume = next(one for one in own.volumes if one not in own.folders)
            await run(OWNER, f"swarmpy volume import --node m1 {volume} -", self._new_archive(own))
        deploying = asyncio.create_task(self._deploy(own))
        await asyncio.sleep(1)
        await self._cluster.create_deployer()
        if binds:  # cloning needs this grant, because a clone lets the deployer read those folders
            await run(OWNER, f"swarmpy user update --grant-add exec {DEPLOYER}")
        await asyncio.gather(deploying, self._deploy(delegated))
        await self._cluster.settle()
        self._ledger.take_replacements()
        for releases in self._releases.values():
            releases.deployed_at = self._ledger.now
        await run(OWNER, "swarmpy snapshot create")

    async def step(self) -> None:
        """Do one random step on a stack. Mostly the same stack is chosen, so that its steps interact."""
        shop = self._rng.choice(self.shops)
        if self._favourite in self.shops and self._rng.random() < 0.6:
            shop = self._favourite
        await self._rng.choice(self._steps)(shop)
        if shop in self.shops:
            await self._check_snapshots(shop)

    async def finish(self, count: int) -> None:
        """Perhaps lose a worker, run some remaining undo commands, and roll a stack back to a given time."""
        workers = self._sim.with_role("worker")
        if len(workers) > 1 and self._rng.random() < 0.5:
            await self._lose(self._rng.choice(workers))
        for undo in self._rng.sample(self._undo_commands, min(count, len(self._undo_commands))):
            await self._follow(undo, may_disturb=False)
        await self._return_to_time(self._rng.choice(self.shops))
        for shop in self.shops:
            await self._check_snapshots(shop)

    # ------------------------------------------------------------ commands

    async def _attempt(self, user: str, command: str, stdin: bytes, may_disturb: bool) -> tuple[Output, bool]:
        """Run a command until the cluster is at rest. Return its output, and whether a fault has struck."""
        is_disturbed = may_disturb and self._rng.random() < FAULT_RATE
        running = asyncio.create_task(self._cluster.run_cli(user, command, stdin))
        if is_disturbed:
            await self._cluster.strike()
        output = await running
        await self._cluster.settle()
        return output, is_disturbed

    async def _run(
        self, user: str, command: str, promised: Contents, stdin: bytes = b"", *, may_disturb: bool = True
    ) -> Result:
        """Run a command, perhaps under a fault. It must replace what is `promised`, or nothing."""
        start = self._ledger.now
        output, is_disturbed = await self._attempt(user, command, stdin, may_disturb)
        replacements = self._check(command, promised, start, succeeded=output.code == 0)
        is_denied = not is_disturbed or _UNCHANGED.search(output.text)
        if replacements and output.code and is_denied:
            self._violate("exact-rows", f"'{command}' failed, but has replaced {replacements[0].volume}")
        return Result(output, is_disturbed, replacements)

    def _check(self, command: str, promised: Contents, start: float, *, succeeded: bool) -> list[Replacement]:
        replacements = self._ledger.take_replacements()
        for rule, text in self._ledger.check_outcome(promised, replacements, start, succeeded=succeeded):
            self._violate(rule, f"'{command}': {text}")
        for at, _, image in self._applications.starts:
            if at >= start and image in self._held:
                self._violate("migrated", f"'{command}' has started {image}, whose job has failed")
        return replacements

    def _violate(self, rule: str, text: str) -> None:
        self._sim.report_violation(rule, text)

    def _remember(self, shop: Shop, command: str, contents: Contents, source: str) -> UndoCommand:
        user = OWNER if " /" in command else shop.user  # only an admin may restore a folder on its own
        undo = UndoCommand(command, user, shop.name, contents, self._ledger.now, source=source)
        self._undo_commands.append(undo)
        return undo

    async def _note_undo_commands(self, shop: Shop, result: Result) -> None:
        """Find and remember the command that restores each content which a command has replaced."""
        lost = {one.volume: frozenset([one.old]) for one in reversed(result.replacements) if one.old}
        text = result.output.text
        returns = [line for line in text.splitlines() if "return to the present" in line]
        if lost and (command := _ROLLBACK.search("\n".join(returns))):
            self._remember(shop, command[0], lost, "a rollback")
            return
        for volume, contents in lost.items():
            source = self._applications.source_of(volume)
            commands = {found[0] for found in _RESTORE.finditer(text) if found[1] == source}
            if not commands and result.is_disturbed and result.output.code:
                commands = await self._look_up_replaced(shop, source)
            if len(commands) != 1:
                self._violate("way-back", f"{volume} was replaced, with the ways back {sorted(commands)}")
            for one in commands:
                self._remember(shop, one, {volume: contents}, "the command that replaced the data")

    async def _look_up_replaced(self, shop: Shop, volume: str) -> set[str]:
        """Return the undo command for a volume from `snapshot ls`, when a fault has cut off the output."""
        command = "swarmpy snapshot ls --format '{{.ID}} {{.Status}} {{.Type}}'"
        listing = await self._cluster.run_cli(shop.user, command)
        for line in reversed(listing.text.splitlines()):
            key, *words = line.replace(",", "").split()
            is_kept = words[0] in ("complete", "local") and words[1] in ("replaced", "removed")
            if is_kept and {volume, shop.name} & {*words}:
                return {f"swarmpy snapshot restore --overwrite --at {key} {volume}"}
        return set()

    # ------------------------------------------------------------ releases

    def _deployment(self, shop: Shop, flags: str = "") -> tuple[str, bytes]:
        command = f"swarmpy stack deploy --quiet --resolve-image never {flags}-c - {shop.name}"
        return command, shop.compose_file(self._releases[shop.name].code)

    async def _deploy(self, shop: Shop) -> Output:
        """Deploy good code without a fault."""
        output = await self._cluster.run_cli(shop.user, *self._deployment(shop))
        if output.code:
            self._violate("not-stuck", f"stack {shop.name} cannot be deployed: {output.text}")
        return output

    def _commit(self, shop: Shop, **images: str) -> Code:
        self._version += 1
        releases = self._releases[shop.name]
        releases.code = releases.code.with_images(self._version, **images)
        if releases.code.job.startswith(BAD_JOB):
            self._held.add(releases.code.web)
        return releases.code

    async def _release(self, shop: Shop) -> None:
        """Deploy a new commit. One that fails is often followed by a fix, or by a rollback."""
        while True:
            await self._release_once(shop, self._rng.choice(_COMMITS))
            if self._releases[shop.name].code.is_good or self._rng.random() < 0.5:
                break
        if not self._applications.is_serving(shop.name):
            await self._release_once(shop, {}, may_disturb=False)
        elif self._releases[shop.name].is_failing and self._rng.random() < 0.6:
            await self._rng.choice((self._undo_releases, self._run_any_undo))(shop)

    async def _release_once(self, shop: Shop, images: dict[str, str], *, may_disturb: bool = True) -> None:
        ledger, releases = self._ledger, self._releases[shop.name]
        code = self._commit(shop, **images)
        start = ledger.now
        notified = len(self._sim.messenger.received[RECEIVER])
        command, file = self._deployment(shop, self._rng.choice(("", "", "--atomic ")))
        result = await self._run(shop.user, command, {}, file, may_disturb=may_disturb)
        self.counts["releases"] += 1
        has_failed = result.output.code != 0
        if code.is_good and has_failed and not result.is_disturbed:
            self._violate("not-stuck", f"a good release of {shop.name} failed: {result.output.text}")
        starts = (at for at, _, image in self._applications.starts if image in (code.job, code.web))
        first = min(starts, default=math.inf)
        before = {volume: ledger.between(volume, start, first) for volume in shop.volumes}
        lines = result.output.text.splitlines()
        own = [line for line in lines if "undo this release" in line]
        others = [line for line in lines if line not in own]
        if first < math.inf and (found := _ROLLBACK.search("\n".join(own))):
            self._remember(shop, found[0], before, "the deployment")
        if releases.is_failing:
            self._note_undo_of_failures(shop, others)
        if first == math.inf or code.is_good == has_failed:  # a fault has left the outcome unknown
            releases.undo = None
        elif code.is_good or not releases.is_failing:
            plain = f"swarmpy stack rollback --data {shop.name}"
            releases.undo = UndoCommand(plain, shop.user, shop.name, before, start, DAY, "the manual")
        releases.is_failing = has_failed
        if has_failed:
            status = await self._cluster.run_cli(shop.user, f"swarmpy status {shop.name}")
            told = [one.body for one in self._sim.messenger.received[RECEIVER][notified:]]
            advice = self._take_undo_of_return(shop, status.text)
            self._note_undo_of_failures(shop, [*others, advice, *told])
            offer = _CHECKPOINT.search(result.output.text + status.text)
            if offer and self._rng.random() < 0.7:
                is_earlier = "no new copy replaces" in result.output.text
                await self._restore_service(
                    shop, offer[1], _ledger_time(f"{offer[2]}Z"), is_earlier=is_earlier
                )
            elif code.web.startswith(BAD_WEB) and self._version % 2:
                await self._restore_with_folder(shop)

    async def _restore_with_folder(self, shop: Shop) -> None:
        """Run `service restore` for a web service that writes to a bind-mounted folder.

        Such a service has no checkpoint, so its data must return to before the failed releases.
        """
        own = shop.volumes_of("web")
        if (undo := self._releases[shop.name].undo) and not shop.folders.keys().isdisjoint(own):
            contents = {one: undo.contents[one] for one in own}
            self.counts["restored folders"] += 1
            await self._follow(
                replace(undo, command=f"swarmpy service restore {shop.name}_web", contents=contents)
            )

    async def _restore_service(self, shop: Shop, command: str, taken_at: float, *, is_earlier: bool) -> None:
        """Restore a service's checkpoint, which must have the old version's last row.

        The rows that the failed version wrote must remain restorable. With `is_earlier`, the checkpoint is
        that of an earlier update, whose image may be a good one that a fault killed during its trial.
        """
        own = ((at, image) for at, stack, image in self._applications.starts if stack == shop.name)
        images = (BAD_WEB, GOOD_WEB) if is_earlier else (BAD_WEB,)
        failed = (at for at, image in own if image.startswith(images) and at > taken_at - CLOCK_ERROR)
        first = min(failed, default=None)
        if first is None:
            return
        promised = {one: self._ledger.between(one, first, first) for one in shop.volumes_of("web")}
        result = await self._bring_back(shop, shop.user, command, promised)
        if result.output.code and not result.is_disturbed:
            self._violate("way-back", f"'{command}' failed: {result.output.text}")
        await self._note_undo_commands(shop, result)
        if result.replacements:
            self.counts["checkpoints"] += 1
            self._on_replaced(shop, is_rollback=False)

    def _take_undo_of_return(self, shop: Shop, status: str) -> str:
        """Remember the undo command that `status` prints for the last restore, and return the other text."""
        returned = self._releases[shop.name].returned
        if returned and (found := _UNDO_OF_RETURN.search(status)):
            self._undo_commands.append(replace(returned, command=found[1]))
        return _UNDO_OF_RETURN.sub("", status)

    def _note_undo_of_failures(self, shop: Shop, texts: list[str]) -> None:
        """Remember each rollback command in `texts`.

        It must restore the data from before the first of the failed releases.
        """
        undo = self._releases[shop.name].undo
        if undo is None or self._ledger.now - undo.printed_at > DAY - HOUR:  # then the user must choose
            return
        for command in sorted(set(_ROLLBACK.findall("\n".join(texts)))):
            if shop.name in command.split():
                self._undo_commands.append(
                    replace(undo, command=command, life=WEEK, source="a failed release")
                )

    async def _deploy_again(self, shop: Shop) -> None:
        """Deploy the same images, perhaps with another setting. The data must then have their schema."""
        releases = self._releases[shop.name]
        if releases.is_failing or not releases.code.is_good:
            return
        releases.code = replace(releases.code, setting=releases.code.setting + self._rng.randint(0, 1))
        job = releases.code.job
        start = self._ledger.now
        is_running = self._applications.is_serving(shop.name, releases.code.web)
        await self._deploy(shop)
        await self._cluster.settle()
        self._check("stack deploy", {}, start, succeeded=True)
        data = self._ledger.content(f"{shop.name}_data")
        is_exempt = _IMPORTED in data or job in self._applications.idle_jobs
        if migration_of(job) + b"\n" not in data and not is_exempt:
            self._violate("migrated", f"stack {shop.name} is deployed, and {job} has not run on its data")
        has_migrated = any(at >= start and image == job for at, _, image in self._applications.starts)
        if has_migrated or not is_running:
            releases.undo = None
        elif releases.undo is not None:
            releases.undo = replace(releases.undo, life=0.0)

    # ------------------------------------------------------------ undo commands

    async def _undo_releases(self, shop: Shop) -> None:
        if undo := self._releases[shop.name].undo:
            await self._follow(undo)

    async def _run_any_undo(self, shop: Shop) -> None:
        if undos := [undo for undo in self._undo_commands if undo.stack == shop.name]:
            await self._follow(undos[-1] if self._rng.random() < 0.5 else self._rng.choice(undos))

    async def _return_to_time(self, shop: Shop) -> None:
        """Take a snapshot, release a commit, roll back to a time between them, and undo the rollback."""
        start = self._ledger.now
        result = await self._run(shop.user, f"swarmpy snapshot create --stack {shop.name}", {})
        if result.output.code:
            return
        await asyncio.sleep(CLOCK_ERROR)
        at = datetime.fromtimestamp(self._ledger.now + EPOCH_NS / 1e9, UTC)
        await asyncio.sleep(CLOCK_ERROR)
        contents = {volume: self._ledger.between(volume, start) for volume in shop.volumes}
        await self._release_once(shop, self._rng.choice(_COMMITS))
        known = len(self._undo_commands)
        command = f"swarmpy stack rollback --data --at {at:%FT%TZ} {shop.name}"
        await self._follow(UndoCommand(command, shop.user, shop.name, contents, start, DAY, "the manual"))
        self.counts["times"] += 1
        for undo in self._undo_commands[known:]:
            await self._follow(undo)

    async def _use_dashboard(self, shop: Shop) -> None:
        """Run a restore command from the stack's page in the dashboard.

        It must restore the rows from the time at which its snapshot was taken.
        """
        listing = await self._cluster.get(shop.user, f"/swarmpy/v1/stacks/{shop.name}/snapshots")
        offers = [(one, command) for one in listing["snapshots"] for command in one["commands"]]
        if not offers:
            return
        snapshot, command = self._rng.choice(offers)
        named = [one for one in shop.volumes if self._applications.source_of(one) in command.split()]
        contents = {one: self._ledger.between(one, *_period_of(snapshot)) for one in named or shop.volumes}
        await self._follow(
            UndoCommand(command, shop.user, shop.name, contents, self._ledger.now, DAY, "the dashboard")
        )

    async def _follow(self, undo: UndoCommand, *, may_disturb: bool = True) -> None:
        """Run an undo command.

        It must restore the promised rows, or fail with a valid reason and change nothing.
        """
        shop = next(shop for shop in self.shops if shop.name == undo.stack)
        self._sim.trace.emit("model", f"following {undo}")
        result = await self._bring_back(shop, undo.user, undo.command, undo.contents, may_disturb=may_disturb)
        if command := self._data_alone(undo, result):
            await self._follow(replace(undo, command=command), may_disturb=may_disturb)
            return
        if result.output.code and not result.is_disturbed and not await self._may_be_gone(undo):
            self._violate("way-back", f"{undo} failed: {result.output.text}")
        if result.replacements:
            self.counts["ways back"] += 1
            self._on_replaced(shop, is_rollback="rollback" in undo.command)
        await self._note_undo_commands(shop, result)

    def _data_alone(self, undo: UndoCommand, result: Result) -> str:
        """Return the command that the refused undo of a partial return offers instead, or "".

        The undo may be refused only if a job has run since that return, or the other data was replaced.
        """
        found = _DATA_ALONE.search(result.output.text)
        if found is None or undo.command not in self._partial_undos:
            return ""
        if undo.command in self._outdated_undos:
            return found[1]
        for _, stack, image in self._applications.starts[self._partial_undos[undo.command] :]:
            if stack == undo.stack and image.startswith((GOOD_JOB, BAD_JOB)):
                return found[1]
        return ""

    async def _bring_back(
        self, shop: Shop, user: str, command: str, promised: Contents, *, may_disturb: bool = True
    ) -> Result:
        """Run a command that restores rows.

        If it is a `rollback --data` or a `service restore`, also remember the rows that undoing it must
        restore.
        """
        start = self._ledger.now
        result = await self._run(user, command, promised, may_disturb=may_disturb)
        if not _RETURN.match(command):
            return result
        is_partial = "service restore" in command or set(promised) < set(shop.volumes)
        if is_partial and result.replacements and (undo := _ROLLBACK.search(result.output.text)):
            self._partial_undos[undo[0]] = len(self._applications.starts)
        if result.replacements and not is_partial:
            self._outdated_undos.update(one for one in self._partial_undos if shop.name in one.split())
        releases = self._releases[shop.name]
        if result.replacements or result.output.code == 0:
            contents = {volume: self._ledger.between(volume, start) for volume in promised}
            contents |= {one.volume: frozenset([one.old]) for one in reversed(result.replacements)}
            releases.returned = UndoCommand("", shop.user, shop.name, contents, start, source="status")
        elif result.is_disturbed and "the data is as it was" not in result.output.text:
            releases.returned = None
        return result

    async def _may_be_gone(self, undo: UndoCommand) -> bool:
        """Return whether an undo command is allowed to fail.

        It is if the command has expired, a slot has abandoned one of its volumes, the user was notified of
        the loss, or its release is too old.
        """
        if self._ledger.now - undo.printed_at > undo.life - HOUR:
            return True
        if not self._ledger.abandoned.isdisjoint(
            undo.contents
        ):  # then not all of its volumes can be restored
            return True
        for message in self._sim.messenger.received[RECEIVER]:
            if _GONE.search(message.body) and any(volume in message.body for volume in undo.contents):
                return True
        if not _ROLLBACK.match(undo.command):
            return False
        command = f"swarmpy stack history --format {{{{.Number}}}} {undo.stack}"
        latest = int((await self._cluster.run_cli(undo.user, command)).text.split()[-1])
        if target := re.search(r"--to (\d+)", undo.command):
            return int(target[1]) <= latest - KEPT_RELEASES
        return self._later_snapshots(undo) >= KEPT_RELEASES

    def _later_snapshots(self, undo: UndoCommand) -> int:
        """Count the stack's pre-release snapshots that are newer than the one in the command."""
        own = {"manifest", "reason=release", f"stack={undo.stack}"}
        found = [one for one in self._sim.restic.on_nodes.values() if own <= set(one.tags)]
        named = (one.time for one in found if one.values("snapshot")[0][:12] in undo.command.split())
        time = min(named, default=math.inf)
        return sum(one.time > time for one in found)

    def _on_replaced(self, shop: Shop, *, is_rollback: bool) -> None:
        releases = self._releases[shop.name]
        if releases.is_failing or is_rollback:
            releases.undo = None
        if is_rollback:
            releases.is_failing = False

    # ------------------------------------------------------------ volumes

    async def _check_snapshots(self, shop: Shop) -> None:
        """Look in the repository for the rows of each snapshot that a listing calls complete."""
        restic = self._sim.restic
        for user, path in ((OWNER, "snapshots"), (shop.user, f"stacks/{shop.name}/snapshots")):
            listing = await self._cluster.get(user, f"/swarmpy/v1/{path}")
            for one in (one for one in listing["snapshots"] if _claims_all(one, shop.name)):
                start, end = _period_of(one)
                tag = f"snapshot={one['id']}"
                stored = {restic.files[key] for key, item in restic.on_nodes.items() if tag in item.tags}
                lacking = self._ledger.lacking(shop.volumes, stored, start, end)
                if lacking and start > self._releases[shop.name].deployed_at:
                    self._violate("whole", f"snapshot {one['id']} is complete in {path} without {lacking[0]}")

    async def _take_snapshot(self, shop: Shop) -> None:
        """Take a snapshot, and remember the command that restores a volume from it.

        Sometimes the daemon on that volume's node is killed first.
        """
        volume = self._choose_volume(shop)
        home = self._applications.home_of(volume)
        is_away = home is not None and self._can_spare(home.name) and self._rng.random() < 0.5
        if home is not None and is_away:
            home.auto_restart = False
            home.kill()
            await asyncio.sleep(self._rng.choice((0.0, 12.0)))
        start = self._ledger.now
        result = await self._run(OWNER, "swarmpy snapshot create", {}, may_disturb=not is_away)
        if not (found := SNAPSHOT_ID.search(result.output.text)):
            return
        command = (
            f"swarmpy snapshot restore --overwrite --at {found[1]} {self._applications.source_of(volume)}"
        )
        undo = self._remember(shop, command, {volume: self._ledger.between(volume, start)}, "snapshot create")
        undo.life = 0.0
        if self._rng.random() < 0.5:
            await self._follow(replace(undo, life=0.0 if result.output.code else DAY))

    def _choose_volume(self, shop: Shop, excluded: Collection[str] = ()) -> str:
        return self._rng.choice(
            [one for one in shop.volumes if one not in {*excluded, *self._ledger.abandoned}]
        )

    def _can_spare(self, name: str) -> bool:
        return self._sim.machines[name].role == "worker" or len(self._sim.with_role("manager")) > 2

    def _new_archive(self, shop: Shop) -> bytes:
        return self._applications.new_row(shop.name, _IMPORTED) + b"\n"

    async def _import(self, shop: Shop) -> None:
        volume = self._choose_volume(shop, shop.folders)
        archive = self._new_archive(shop)
        command = f"swarmpy volume import --overwrite --stop {self._applications.source_of(volume)} -"
        result = await self._run(shop.user, command, {volume: frozenset([archive])}, archive)
        if result.output.code and not result.is_disturbed:
            self._violate("not-stuck", f"'{command}' failed: {result.output.text}")
        if result.replacements:
            self.counts["imports"] += 1
            self._on_replaced(shop, is_rollback=False)
        await self._note_undo_commands(shop, result)

    async def _move(self, shop: Shop) -> None:
        """Move a volume whose tasks are not tied to their node by a bind-mounted folder."""
        groups = [shop.volumes_of(service) for service in shop.servers]
        tied = [one for group in groups if not shop.folders.keys().isdisjoint(group) for one in group]
        if {*tied, *self._ledger.abandoned} >= set(shop.volumes):
            return
        volume = self._choose_volume(shop, tied)
        home = self._applications.home_of(volume)
        if others := [name for name, machine in self._sim.machines.items() if machine is not home]:
            target = self._rng.choice(others)
            old_copies = dict(self._sim.machines[target].volumes.content)
            command = f"swarmpy volume move --overwrite --to {target} {self._applications.source_of(volume)}"
            result = await self._run(OWNER, command, {})
            if "wait for that" in result.output.text:  # the failure of a restore is kept for a minute
                await asyncio.sleep(60)
                result = await self._run(OWNER, command, {})
            if result.output.code and not result.is_disturbed:
                self._violate("not-stuck", f"'{command}' failed: {result.output.text}")
            if result.output.code:
                return
            self.counts["moves"] += 1
            volumes = {self._applications.source_of(one): one for one in shop.volumes}
            for found in _RESTORE.finditer(result.output.text):
                self._remember(
                    shop, found[0], {volumes[found[1]]: frozenset([old_copies[found[1]]])}, "a move"
                )

    async def _remove(self, shop: Shop) -> None:
        """Remove a stack and one of its volumes, and deploy the stack again.

        The volume is restored either before or after that deployment.
        """
        run = self._cluster.run_cli
        volume = self._rng.choice([one for one in shop.volumes if self._applications.source_of(one) == one])
        home = self._applications.home_of(volume)
        if home is None:
            return
        await run(shop.user, f"swarmpy stack rm {shop.name}")
        await self._cluster.settle()
        self._undo_commands = [
            undo for undo in self._undo_commands if undo.stack != shop.name or "rollback" not in undo.command
        ]
        self._releases[shop.name] = _Releases(self._commit(shop))
        start = self._ledger.now
        old = frozenset([self._ledger.content(volume)])
        removal = await run(shop.user, f"swarmpy volume rm --force --node {home.name} {volume}")
        if removal.code or not (found := _RESTORE.search(removal.text)):
            self._violate("way-back", f"volume rm printed no way back: {removal.text}")
            return
        self.counts["removals"] += 1
        undo = self._remember(shop, found[0], {volume: old}, "volume rm")
        if shop.user != DEPLOYER:
            await self._try_as_deployer(undo, volume)
        if shop.name == LOOKALIKE:  # that name is refused from now on
            self.shops.remove(shop)
            self._undo_commands = [one for one in self._undo_commands if one.stack != shop.name]
            return
        is_restored = self._rng.random() < 0.5
        if is_restored and (output := await run(shop.user, undo.command)).code:
            self._violate("way-back", f"{undo} failed: {output.text}")
        deployment = await self._deploy(shop)
        await self._cluster.settle()
        self._releases[shop.name].deployed_at = self._ledger.now
        self._check(undo.command, {volume: old if is_restored else frozenset([b""])}, start, succeeded=True)
        if not is_restored:
            lost = Replacement(volume, min(old), b"", start, start)
            await self._note_undo_commands(shop, Result(deployment, is_disturbed=False, replacements=[lost]))
            start = self._ledger.now
            if (await run(OWNER, "swarmpy snapshot create")).code:
                return
            command = f"swarmpy snapshot restore --overwrite {volume}"
            latest = replace(undo, command=command, contents={volume: self._ledger.between(volume, start)})
            await self._follow(latest, may_disturb=False)  # a node that is down gets its latest data unasked

    async def _try_as_deployer(self, undo: UndoCommand, volume: str) -> None:
        """Have the deployer ask for a removed volume of the other stack."""
        for command in (
            undo.command,
            f"swarmpy snapshot restore {volume}",
            f"swarmpy snapshot restore --as acme_copy {volume}",
        ):
            if not (await self._cluster.run_cli(DEPLOYER, command)).code:
                self._violate("own-rows", f"the deployer of another stack has run '{command}'")

    async def _lose(self, machine: SimMachine) -> None:
        """Lose a worker for good, and do what the CLI advises. Only rows after the last snapshot may go."""
        run = self._cluster.run_cli
        start = self._ledger.now
        await self._run(OWNER, "swarmpy snapshot create", {}, may_disturb=False)
        homeless = [
            one for shop in self.shops for one in shop.volumes if self._applications.home_of(one) is machine
        ]
        machine.auto_restart = False
        machine.kill(power=True)
        machine.snapshot_files.wipe()
        machine.restart_on_heal = False
        self._applications.is_disturbed = True
        self.counts["lost nodes"] += 1
        promised = {volume: self._ledger.between(volume, start) for volume in homeless}
        await asyncio.sleep(NODE_DOWN_SECONDS)
        homeless = [one for one in homeless if one not in self._ledger.abandoned]
        if homeless and self._version % 2:
            await self._restore_as_advised("swarmpy status", _RESTORE_NODE)
            homeless.clear()
        for shop in self.shops:
            for service in shop.servers:
                if (volume := shop.volumes_of(service)[0]) in homeless:
                    homeless.remove(volume)
                    await self._restore_as_advised(f"swarmpy explain {shop.name}_{service}", _RESTORE)
        await run(OWNER, f"swarmpy node rm {machine.name}")
        await self._cluster.settle()
        self._check(f"the loss of {machine.name}", promised, start, succeeded=True)

    async def _restore_as_advised(self, command: str, advice: re.Pattern[str]) -> None:
        """Restore a lost node's volumes with the command that the output of `command` advises."""
        run = self._cluster.run_cli
        output = await run(OWNER, command)
        if found := advice.search(output.text):
            output = await run(OWNER, found[0])
        if not found or output.code:
            self._violate("way-back", f"the advice for a lost volume does not work: {output.text}")

    async def _skip_time(self, _shop: Shop) -> None:
        """Let hours pass while the daemons are stopped.

        They must be stopped, because a running leader's cluster time would not follow a jump of the clock.
        """
        seconds = HOUR * self._rng.choice((2, 26, 26, 72, 140))
        self._sim.trace.emit("model", f"{seconds / HOUR:g} hours pass")
        self._ledger.skipped += seconds
        for machine in self._sim.machines.values():
            machine.kill()
            machine.clock.jump(int(seconds * 1e9))
        await self._cluster.settle()
        await self._run(OWNER, "swarmpy snapshot create", {}, may_disturb=False)


def _claims_all(snapshot: dict[str, Any], stack: str) -> bool:
    """Return whether a snapshot is listed as complete, and covers the whole cluster or the whole stack.

    The listing also has the weekly verifications, which store nothing.
    """
    if (snapshot["type"], snapshot["state"]) != ("snapshot", "complete"):
        return False
    scope = snapshot["scope"]
    return scope is None or (
        scope["stack"] == stack and bool(scope["release"] or scope["reason"] == "request")
    )


def _period_of(snapshot: dict[str, Any]) -> tuple[float, float]:
    start = _ledger_time(snapshot["started_at"]) - CLOCK_ERROR
    return start, _ledger_time(snapshot["ended_at"]) + CLOCK_ERROR if snapshot["ended_at"] else start + 60


def _ledger_time(timestamp: str) -> float:
    return datetime.fromisoformat(timestamp).timestamp() - EPOCH_NS / 1e9
