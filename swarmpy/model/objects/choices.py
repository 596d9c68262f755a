"""What an owner has chosen with `swarmpy set`; see docs/reference/settings.md."""

from swarmpy.model.objects.base import Object


class Choices(Object, frozen=True, kw_only=True, tag="choice"):
    """The choices for one service or stack, which need not exist. `id` is SCOPE/NAME."""

    values: dict[str, tuple[str, ...]] = {}
    """The sorted values by kind (model/choices.py). A kind that takes no value has the single value ""."""

    @property
    def scope(self) -> str:
        """Whether `name` is that of a "service" or of a "stack"."""
        return self.id.partition("/")[0]

    @property
    def name(self) -> str:
        """The name of the service or stack."""
        return self.id.partition("/")[2]
