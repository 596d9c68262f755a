"""The record that makes a stack a clone of another; see docs/reference/clones.md."""

from swarmpy.model.objects.base import Object


class Clone(Object, frozen=True, kw_only=True, tag="clone"):
    """`id` is the stack's name. It outlasts `stack rm` for as long as the stack's volumes do."""

    source: str
    basic_auth: str
    """The USER:HASH entry that all its routes have."""
    is_isolated: bool = True
    """Whether its tasks reach only each other."""
    hosts: dict[str, tuple[str, ...]] = {}
    """The hosts that the source served when it was cloned, by the name of the clone's service."""
    images: tuple[str, ...] = ()
    """The IDs of the pushed images that it was made with, which it may run without a grant."""
    finished_jobs: dict[str, str] = {}
    """By name, a hash of each job that had run on the source's data. Only another version of it runs."""
