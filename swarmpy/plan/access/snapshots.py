"""The part of the snapshots that a deployer sees: enough to get the same restore advice as an admin."""

from collections.abc import Collection, Iterable, Iterator, Set

from msgspec.structs import replace

from swarmpy.model.objects import Repository, Snapshot, SnapshotSettings

HIDDEN_CAUSE = "ask an admin for the cause"
"""Takes the place of an error, which may name other stacks' volumes or the repository."""


def redacted_settings(settings: SnapshotSettings) -> SnapshotSettings:
    """Return the snapshot settings with only the exclusions, which decide whether a volume is stored.

    The schedule is left out, so no snapshot seems overdue to a deployer.
    """
    repository = Repository(location="", password="")
    return SnapshotSettings(repository=repository, exclude=settings.exclude)


def is_redacted(settings: SnapshotSettings) -> bool:
    """Return whether these are the settings of a deployer's view."""
    return not settings.repository.location


def narrowed_runs(runs: Iterable[Snapshot], stacks: Collection[str], names: Set[str]) -> Iterator[Snapshot]:
    """Yield the runs that concern the volumes and bind sources `names`, with nothing about any other."""
    for run in runs:
        own = (one for one in run.volumes if one.name in names)
        volumes = tuple(replace(one, error=one.error and HIDDEN_CAUSE) for one in own)
        scope = run.scope and replace(run.scope, volumes=tuple(key for key in run.keys if key[0] in names))
        is_own = bool(scope.volumes and scope.stack in ("", *stacks)) if scope else bool(volumes)
        if is_own:
            errors = (HIDDEN_CAUSE,) if scope and run.errors else ()
            bare = replace(run, progress="", retention_error="", displaced=(), stored=0, size=0, added=0)
            lost = tuple(text for text in run.lost if text.partition(" ")[0] in names)
            yield replace(bare, errors=errors, skipped=(), volumes=volumes, scope=scope, lost=lost)
