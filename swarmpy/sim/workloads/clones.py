"""The owner's work with clones: cloning the present or a snapshot, deploying, overwriting, and undoing."""

import math
import re
from dataclasses import dataclass, replace

from swarmpy.sim.checkers.rows import Contents
from swarmpy.sim.workloads.owner import OWNER, SNAPSHOT_ID, Owner
from swarmpy.sim.workloads.shops import Code, Shop

CLONE = "trial"
"""The name of the clone. The deployer may deploy a stack of this name too."""
_UNDO_COMMAND = re.compile(rf"swarmpy stack rollback --data --(?:to \d+|at \w+) {CLONE}")


@dataclass(frozen=True, slots=True)
class _Past:
    """A snapshot, the times between which it was taken, and the code that ran then."""

    id: str
    start: float
    end: float
    code: Code


class CloningOwner(Owner):
    """An owner who also rehearses a release on a clone."""

    async def rehearse(self) -> None:
        """Create a clone, deploy to it, overwrite it and undo that. The source stack must not be affected."""
        shop = self._rng.choice(self.shops)
        clone = replace(shop, name=CLONE)
        self._ledger.clones[clone.name] = shop.name
        # the clone inherits the constraints that pin those folders
        pinned = " managers" if shop.folders else ""
        await self._cluster.run_cli(OWNER, f"swarmpy grant add {CLONE} host={CLONE}.test{pinned}")
        await self._release_once(shop, {}, may_disturb=False)
        past = await self._note_past(shop)
        await self._release_once(shop, {}, may_disturb=False)

        chosen = self._rng.choice((None, past))
        flags = f"--route {CLONE}.test,tls=off " if shop.is_routed else ""
        await self._copy(shop, clone, flags, chosen)
        if not self._applications.is_serving(clone.name):
            await self._copy(shop, clone, flags, chosen, may_disturb=False)
        code = chosen.code if chosen else self._releases[shop.name].code
        if not self._applications.is_serving(clone.name, code.web):
            self._violate("clone", f"the clone does not run {code.web}")
        if any(stack == clone.name and image == code.job for _, stack, image in self._applications.starts):
            self._violate("clone", f"{code.job} has run again in the clone")

        code = code.with_images(self._version + 1)
        deploy = f"swarmpy stack deploy --quiet --resolve-image never -c - {clone.name}"
        result = await self._run(shop.user, deploy, {}, shop.compose_file(code), may_disturb=False)
        if result.output.code:
            self._violate(
                "not-stuck", f"the source's file does not deploy to its clone: {result.output.text}"
            )

        undo_command, replaced = await self._copy(shop, clone, "--overwrite ", self._rng.choice((None, past)))
        if not self._applications.is_serving(clone.name, code.web):
            self._violate("clone", f"--overwrite has taken {code.web} from the clone")
        if undo_command and replaced:
            result = await self._run(shop.user, undo_command, replaced)
            if result.output.code and not result.is_disturbed:
                self._violate("way-back", f"'{undo_command}' failed: {result.output.text}")

    async def _note_past(self, shop: Shop) -> _Past | None:
        start = self._ledger.now
        result = await self._run(OWNER, "swarmpy snapshot create", {}, may_disturb=False)
        found = SNAPSHOT_ID.search(result.output.text)
        if not found or result.output.code:
            return None
        return _Past(found[1], start, self._ledger.now, self._releases[shop.name].code)

    async def _copy(
        self, shop: Shop, clone: Shop, flags: str, past: _Past | None, *, may_disturb: bool = True
    ) -> tuple[str, Contents]:
        """Run `stack clone`, perhaps under a fault.

        Return the undo command that it printed, and the contents which that command must restore.
        """
        ledger = self._ledger
        start = ledger.now
        command = (
            f"swarmpy stack clone --quiet {flags}{f'--at {past.id} ' if past else ''}{shop.name} {CLONE}"
        )
        output, is_disturbed = await self._attempt(shop.user, command, b"", may_disturb)
        if output.code and not is_disturbed:
            self._violate("not-stuck", f"'{command}' failed: {output.text}")
        sources = dict(zip(clone.volumes, shop.volumes, strict=True))
        sources.pop(f"{CLONE}_spool2", None)  # a clone has one replica
        ledger.abandoned.update(own for own, source in sources.items() if source in ledger.abandoned)
        window = (past.start, past.end) if past else (start, math.inf)
        promised = {own: ledger.between(source, *window) for own, source in sources.items()}
        replacements = self._check(command, promised, start, succeeded=not output.code)
        if not ledger.coexisted({sources[one.volume]: one.new for one in replacements}):
            self._violate("one-instant", f"'{command}' has copied the volumes as of different times")
        stored = (name for machine in self._sim.machines.values() for name in machine.volumes.content)
        if not self._applications.is_serving(clone.name) and (
            left := [one for one in stored if CLONE in one]
        ):
            self._violate("clone", f"'{command}' has left {min(left)} behind")
        self.counts["clones"] += bool(replacements)
        found = _UNDO_COMMAND.search(output.text)
        return found[0] if found else "", {one.volume: frozenset([one.old]) for one in replacements}
