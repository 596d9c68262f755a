"""A lab of a measurement's own, for as long as it takes.

What belongs here: that nothing of it is left, however it ends. What does not: measuring.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager

from swarmpy.lab import interrupts
from swarmpy.lab import lab as labs
from swarmpy.lab.layout import Lab


@contextmanager
def own_lab(
    name: str, *, managers: int = 3, workers: int = 2, with_cluster: bool = True, balancer: str = "auto"
) -> Iterator[Lab]:
    """Made, and removed after the block, also where somebody interrupts the one or the other."""
    interrupts.install_handlers()
    lab = labs.up(
        name,
        print,
        managers=managers,
        workers=workers,
        with_cluster=with_cluster,
        balancer=balancer,
        owned=True,
    )
    try:
        yield lab
    finally:
        labs.down_uninterrupted(name, print)
