"""Loads a commit with new variables or routes before they are stored, so that a refusal changes nothing."""

from msgspec.structs import replace

from swarmpy.features.git.plan import status, variables
from swarmpy.features.git.port import GitPorts, LoadOptions
from swarmpy.model.errors import ClusterError, FailedPrecondition
from swarmpy.model.objects import Follow, FollowSettings, GitRepository
from swarmpy.plan.access.masking import Mask
from swarmpy.state.cluster_state import ClusterState


class Trial:
    """A change from the settings `old` to `new`. Its checks raise FailedPrecondition, ending in `advice`."""

    def __init__(
        self,
        ports: GitPorts,
        repository: GitRepository,
        state: ClusterState,
        old: FollowSettings,
        new: FollowSettings,
        *,
        advice: str,
        routed: dict[str, str] | None = None,
    ) -> None:
        self._routed = routed
        self._ports = ports
        self._repository = repository
        self._state = state
        self._old = old
        self._new = new
        self._advice = advice

    async def check_running(self, stack: str, *, previews: bool) -> None:
        """Check the commit that the stack runs, or that of each of its previews."""
        for follow in variables.affected(self._state, stack, previews=previews):
            if commit := status.running_commit(self._state, follow):
                await self.check(follow, commit)

    async def check(self, follow: Follow, commit: str) -> None:
        """Check one commit. A preview that fails with the old variables too is no reason to refuse."""
        error = await self._load(follow, commit, self._new)
        if not error or (follow.parent and await self._load(follow, commit, self._old)):
            return
        raise FailedPrecondition(
            f"commit {commit[:7]} of stack {follow.id} is refused: {error}. "
            f"Nothing was stored. {self._advice}".rstrip()
        )

    async def _load(self, follow: Follow, commit: str, settings: FollowSettings) -> str:
        """Return why the commit cannot be loaded, or ""."""
        options = LoadOptions.of(self._state, follow, settings, commit)
        before, _ = variables.stored(self._old, previews=options.is_preview)
        erased = before.keys() - options.variables.keys() - set(options.env.removed)
        options = replace(options, erased={name: before[name] for name in erased})
        if self._routed is not None and not options.is_preview:
            options = replace(options, routed=self._routed)
        mask = Mask.of(self._state, follow, self._repository, settings)
        mask.keep_wording(await self._ports.wording(mask.secrets))
        try:
            async with self._ports.repositories.check_out(self._repository, commit, options) as checkout:
                mask.reveal(checkout.project.names)
                return mask.apply_to_message(checkout.project.error)
        except ClusterError as error:
            return mask.apply_to_message(error.message)
