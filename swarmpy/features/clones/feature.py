"""Connects clones to a node."""

from collections.abc import Callable, Sequence

from swarmpy.node.feature import Feature
lazy from swarmpy.api.context import ApiContext
lazy from swarmpy.api.router import Handlers
lazy from swarmpy.features.clones.api.handlers import ClonesApi
lazy from swarmpy.features.clones.plan import admission
lazy from swarmpy.features.snapshots.port.restic import Restic
lazy from swarmpy.features.stacks.plan.copies import limits
lazy from swarmpy.plan.rules import Rules


class Clones(Feature):
    """A clone is a release with data, which the feature for rollbacks with data carries out."""

    def __init__(self, restic: Callable[[], Restic]) -> None:
        self._restic = restic

    @staticmethod
    def rules() -> Rules:
        """Return the command that starts a clone, and the limits that all other commands must respect."""
        return Rules(
            commands=admission.COMMANDS,
            amendments=(limits.enforce,),
            recorders=(
                admission.refuse_while_copying,
                admission.forget_removed,
            ),
            notes=(admission.notes,),
        )

    def api_handlers(self, api: ApiContext) -> Sequence[Handlers]:
        """Return the handler of `stack clone`."""
        return [ClonesApi(api, lambda: self._restic().in_cluster(api.unfiltered_control))]
