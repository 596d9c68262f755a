"""A temporary lab for a benchmark, which is always removed afterwards."""

from collections.abc import Iterator
from contextlib import contextmanager

from swarmpy.lab import interrupts
from swarmpy.lab import lab as labs
from swarmpy.lab.layout import Lab


@contextmanager
def temporary_lab(
    name: str,
    *,
    managers: int = 3,
    workers: int = 2,
    with_cluster: bool = True,
    balancer: str = "auto",
    underlay: str = "plain",
) -> Iterator[Lab]:
    """Create a lab and remove it after the block, even if either step is interrupted."""
    interrupts.install_handlers()
    lab = labs.up(
        name,
        print,
        managers=managers,
        workers=workers,
        with_cluster=with_cluster,
        balancer=balancer,
        underlay=underlay,
        owned=True,
    )
    try:
        yield lab
    finally:
        labs.down_uninterrupted(name, print)
