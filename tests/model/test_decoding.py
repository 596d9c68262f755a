import subprocess
import sys

import pytest

RACE = """
import sys, threading, msgspec
from swarmpy.model import codec, decoding
from swarmpy.model.specs.base import normalize_keys

def second_thread_starts():
    second.start()
    second.join(0.3)  # it must wait for this thread instead
    return int

class Inner(msgspec.Struct):
    count: "int if second.ident else second_thread_starts()"

class Outer(msgspec.Struct):
    inner: Inner

value = {"inner": {"count": 7}}
ways = {
    "json": lambda: decoding.from_json(msgspec.json.encode(value), Outer),
    "msgpack": lambda: codec.decode(Outer, codec.encode(value)),
    "convert": lambda: decoding.convert(value, Outer),
    "inspect": lambda: decoding.convert(normalize_keys(Outer, value), Outer),
}
results = []
second = threading.Thread(target=lambda: results.append(ways[sys.argv[2]]()))
results.append(ways[sys.argv[1]]())
second.join()
assert results == [Outer(Inner(7))] * 2, results
"""


@pytest.mark.parametrize(
    ("first", "second"),
    [("convert", "msgpack"), ("msgpack", "json"), ("json", "convert"), ("inspect", "convert")],
)
def test_a_thread_decodes_a_type_while_another_first_uses_it(first, second):
    """A starting manager loads its snapshot in a thread, while the event loop decodes the same structs."""
    done = subprocess.run(
        [sys.executable, "-c", RACE, first, second], capture_output=True, text=True, check=False
    )
    assert done.returncode == 0, done.stderr
