"""Divides a test's seeds and variants among `make test`, the shards and `make test-campaign`."""

from collections.abc import Iterable
from itertools import pairwise, product, starmap

import pytest

CAMPAIGN = (pytest.mark.full, pytest.mark.campaign)
"""The markers of a case that only `make test-campaign` runs."""


def sweep(seeds: Iterable[int], *, default: int = 1, sharded: int = 1) -> list:
    """Return test parameters for `seeds`.

    `make test` runs the first `default`, the shards the next `sharded`, and `make test-campaign` the rest.
    """
    return [pytest.param(seed, marks=_marks(index, default, sharded)) for index, seed in enumerate(seeds)]


def batches(total: int, *, size: int, default: int, sharded: int = 0) -> list:
    """Return test parameters for the seeds from 0 to `total`, divided as in `sweep`, in ranges up to `size`."""
    starts = sorted({0, default, default + sharded, *range(0, total, size)})
    ranges = starmap(range, pairwise([*starts, total]))
    return [pytest.param(seeds, id=span(seeds), marks=_marks(seeds[0], default, sharded)) for seeds in ranges]


def sample(cases: Iterable, *default: object) -> list:
    """Return test parameters for `cases`. `make test` runs those in `default`, and the shards the others.

    A tuple holds the values of several arguments.
    """
    cases = list(cases)
    assert all(case in cases for case in default)
    return [
        pytest.param(
            *(case if isinstance(case, tuple) else [case]), marks=() if case in default else pytest.mark.full
        )
        for case in cases
    ]


def combinations(*axes: Iterable) -> list:
    """Return test parameters for each combination of the axes' values, which may be tuples of arguments.

    `make test` runs as few as it takes to have every value once, and the shards the others.
    """
    columns = [[value if isinstance(value, tuple) else (value,) for value in axis] for axis in axes]
    rows = range(max(map(len, columns)))
    default = [sum((column[row % len(column)] for column in columns), ()) for row in rows]
    return sample((sum(values, ()) for values in product(*columns)), *default)


def span(seeds: range) -> str:
    """Format `seeds` for --seeds."""
    return f"{seeds[0]}..{seeds[-1]}"


def _marks(index: int, default: int, sharded: int) -> tuple[pytest.MarkDecorator, ...]:
    if index < default:
        return ()
    return (pytest.mark.full,) if index < default + sharded else CAMPAIGN
