"""Runs every fuzz target on a fixed set of inputs."""

import sys
import tracemalloc

import pytest

from swarmpy.adapters.wire import codec
from swarmpy.api import request as api_body
from swarmpy.api.errors import HttpError
from swarmpy.model.errors import InvalidArgument
from swarmpy.model.specs import service_view
from tests.fuzz.run import run_target
from tests.fuzz.targets import TARGETS, Target

MIB = 1024 * 1024


@pytest.mark.parametrize("target", TARGETS, ids=lambda target: target.name)
@pytest.mark.parametrize("examples", [15, pytest.param(60, marks=pytest.mark.full)])
@pytest.mark.slow
def test_target_meets_contract(target: Target, examples: int) -> None:
    run_target(target, examples)


BOMBS = {
    "array of 4 G": b"\xdd\xff\xff\xff\xff",
    "arrays of 64 M in each other": b"\xdd\x04\x00\x00\x00" * 500,
    "map of 4 G": b"\xdf\xff\xff\xff\xff",
    "text of 4 G": b"\xdb\xff\xff\xff\xff",
    "bytes of 4 G": b"\xc6\xff\xff\xff\xff",
    "a million brackets": b"\x91" * MIB,
    "a million maps": b"\x81\xa0" * (MIB // 2),
}


@pytest.mark.parametrize("name", BOMBS)
def test_oversized_declared_lengths_are_cheap(name: str) -> None:
    tracemalloc.start()
    with pytest.raises(codec.FrameError):
        codec.unpack(BOMBS[name])
    held = tracemalloc.get_traced_memory()[1]
    tracemalloc.stop()
    assert held < 8 * MIB


@pytest.mark.parametrize(
    "head",
    [b"\xd6", b"\xd7", b"\xc7\x04", b"\xc7\x08", b"\xc7\x0c", b"\xc8\x00\x04", b"\xc9\x00\x00\x00\x08"],
    ids=bytes.hex,
)
def test_msgpack_timestamps_are_rejected(head: bytes) -> None:
    size = int.from_bytes(head[1:], "big") or {b"\xd6": 4, b"\xd7": 8}[head]
    for around in (b"", b"\x91", b"\x81\xa1a", b"\x92\x01"):
        with pytest.raises(codec.FrameError):
            codec.unpack(around + head + b"\xff" + bytes(size))


def test_many_small_items_are_not_scanned_in_python() -> None:
    """Bytes that resemble a timestamp header must not trigger a slow path that stalls the event loop."""
    data = b"\x92\xdd\x00\x00\xff\x00" + b"\x01" * 0xFF00 + b"\xc4\x02\xd6\xff"
    calls: list[str] = []
    sys.setprofile(lambda frame, event, _: calls.append(event))
    try:
        value = codec.unpack(data)
    finally:
        sys.setprofile(None)
    assert value == [[1] * 0xFF00, b"\xd6\xff"]
    assert len(calls) < 50


@pytest.mark.parametrize(
    "data",
    [
        b"[" * MIB,
        b'{"a":' * (MIB // 5),
        b'{"a":' + b"9" * MIB + b"}",
        b'{"a":[' + b"[]," * (MIB // 3) + b"[]]}",
    ],
    ids=["brackets", "objects", "digits", "lists"],
)
def test_one_mebibyte_of_json_is_cheap(data: bytes) -> None:
    tracemalloc.start()
    try:
        api_body.parse_object(data)
    except HttpError as error:
        assert error.status == 400
    held = tracemalloc.get_traced_memory()[1]
    tracemalloc.stop()
    assert held < 64 * MIB


def test_spec_with_huge_number_is_rejected() -> None:
    with pytest.raises(InvalidArgument, match="not valid JSON"):
        service_view("9" * 5000)
