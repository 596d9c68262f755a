"""The git scenario: pushes to a followed stack and its preview, whose leader dies while it deploys them."""

import asyncio
from collections import Counter
from collections.abc import Iterator
from typing import Any

from swarmpy.features.git.plan import previews, status
from swarmpy.model.commands import FollowStack
from swarmpy.model.objects import FollowSettings, GitRepository
from swarmpy.model.specs import SECOND
from swarmpy.plan.releases import history
from swarmpy.ports import ControlPlane
from swarmpy.sim.scenarios.leader_faults import LeaderFaultScenario
from swarmpy.state.cluster_state import ClusterState

STACK = "shop"
BRANCH = "feature/cart"
PREVIEW = previews.stack_name(STACK, BRANCH)
SETTINGS = FollowSettings(
    branch="main", interval=5 * SECOND, previews="feature/*", preview_domain="preview.test"
)


class GitScenario(LeaderFaultScenario):
    """Rounds of some pushes and one fault. The newest commit must then have been deployed exactly once."""

    NAME = "git"
    ROUNDS = 5

    def __init__(self, seed: int, **options: Any) -> None:
        super().__init__(seed, **options)
        self._commits = 0

    def _check(self) -> None:
        deployed = (item for item in self._state.releases if item.source == "deploy")
        tried = [(item.stack, item.commit) for item in self._state.builds]
        for what, pairs in (("released", [(item.stack, item.commit) for item in deployed]), ("built", tried)):
            if twice := [pair for pair, count in Counter(pairs).items() if count > 1]:
                self.sim.report_violation("commit-once", f"{twice[0]} was {what} twice")

    async def _follow(self, control: ControlPlane, _state: ClusterState) -> None:
        repository = GitRepository(url="https://git.test/shop.git")
        await control.submit(FollowStack(stack=STACK, repository=repository, settings=SETTINGS))

    def _push(self, branch: str, *, broken: bool = False) -> None:
        self._commits += 1
        self.sim.git.heads[branch] = commit = f"{self._commits:040x}"
        if broken:
            self.sim.git.broken.add(commit)

    async def _work(self) -> None:
        git = self.sim.git
        if self._rng.random() < 0.6 or not git.heads.pop(BRANCH, None):
            self._push(BRANCH)
        for _ in range(self._rng.randint(1, 3)):
            self._push("main", broken=self._rng.random() < 0.25)
            git.is_reachable = self._rng.random() < 0.8
            await asyncio.sleep(self._rng.uniform(0.0, 6.0))
        git.is_reachable = True

    async def _inject_fault(self) -> None:
        """Inject a fault during a poll, a checkout or a release."""
        await asyncio.sleep(self._rng.uniform(0.0, 16.0))
        await self._strike()

    def _unsettled(self) -> Iterator[str]:
        state = self._state
        git = self.sim.git
        yield from self._missing_nodes()
        for stack, branch in ((STACK, "main"), (PREVIEW, BRANCH)):
            last = status.last_build(state, stack)
            service = state.service_named(f"{stack}_web")
            if (head := git.heads.get(branch)) is None:
                if last or service or stack in state.follows or stack in state.grants:
                    yield f"the preview {stack} has not been removed"
            elif last is None or (last.commit, last.state) != (
                head,
                "failed" if head in git.broken else "succeeded",
            ):
                yield f"commit {head} of {branch} has no outcome"
            elif service is None or service.view.task_template.container.image != f"app:{self._good(stack)}":
                yield f"stack {stack} does not run its last good commit"

    def _good(self, stack: str) -> str:
        """Return the commit that the stack should run."""
        last = status.last_build(self._state, stack)
        release = history.last_deployment(self._state, stack)
        if last and last.state == "succeeded":
            return last.commit
        return release.commit if release else ""

    async def main(self) -> None:
        """Form the cluster, follow the repository and run the rounds."""
        self._push("main")
        await self._begin(self._follow)
        for _ in range(self.ROUNDS):
            await asyncio.gather(self._work(), self._inject_fault())
            await self._recover()
