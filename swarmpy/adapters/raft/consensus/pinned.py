"""A private copy of pysyncobj's `syncobj` module, pinned by hash, with injected dependencies.

The overrides depend on name-mangled methods of one exact source file. The replaced globals (clock, random,
pickle, journal, poller) must not affect other users of the library in the process.
"""

import hashlib
import importlib.util
import sys
from collections.abc import Callable
from functools import lru_cache
from operator import attrgetter
from types import ModuleType
from typing import Any

import pysyncobj
from pysyncobj.node import Node

CORE_SHA256 = "e8bdf06797085d734df86e24ab4802fe87893dff77268565ec036f7ad4a1cfe4"
"""SHA-256 of pysyncobj 0.3.17's syncobj module, the file that was audited."""


class CoreVersionError(ImportError):
    """The installed pysyncobj is not the audited version, so its private methods cannot be overridden
    safely.
    """


class CoreEnvironment:
    """A core's dependencies: a clock (seconds), a random source (in [0, 1)) and a journal.

    Calls into a core are made inside `with env:`, so that one process can run many cores.
    """

    def __init__(self, now: Callable[[], float], random: Callable[[], float], journal: Any) -> None:
        self.now = now
        self.random = random
        self.journal = journal

    def __enter__(self) -> None:
        _env_stack.append(self)

    def __exit__(self, *_: object) -> None:
        _env_stack.pop()


_env_stack: list[CoreEnvironment] = []


def _now() -> float:
    return _env_stack[-1].now()


class _InjectedRandom:
    """Replacement for the core's `random` module."""

    @staticmethod
    def random() -> float:
        return _env_stack[-1].random()


class _NoPickle:
    """Replacement for the core's `pickle` module; any use is a bug."""

    @staticmethod
    def dumps(*_: Any) -> bytes:
        raise AssertionError("the raft core must not pickle")

    @staticmethod
    def loads(*_: Any) -> Any:
        raise AssertionError("the raft core must not unpickle")


class _NoPoller:
    """Replacement for the core's socket poller; the core has no sockets."""

    def poll(self, timeout: float) -> None:
        """Return immediately: the core is event-driven."""


def load_core(source_hash: str = CORE_SHA256) -> ModuleType:
    """Load a private copy of `pysyncobj.syncobj`. Raise `CoreVersionError` if the file's hash differs."""
    path = pysyncobj.__path__[0] + "/syncobj.py"
    with open(path, "rb") as file:
        source = file.read()
    actual_hash = hashlib.sha256(source).hexdigest()
    if actual_hash != source_hash:
        raise CoreVersionError(
            f"pysyncobj's core file is not the audited version 0.3.17 (sha256 {actual_hash[:12]}…, expected "
            f"{source_hash[:12]}…); install pysyncobj==0.3.17"
        )
    name = "pysyncobj.syncobj_driven_by_swarmpy"
    spec = importlib.util.spec_from_file_location(name, path)
    assert spec is not None
    module = importlib.util.module_from_spec(spec)
    sys.modules[name] = module
    exec(compile(source, path, "exec"), module.__dict__)  # noqa: S102 - the bytes verified above
    module.__dict__.update(
        monotonicTime=_now,
        random=_InjectedRandom,
        pickle=_NoPickle,
        createPoller=lambda _: _NoPoller(),
        createJournal=lambda _: _env_stack[-1].journal,
    )
    return module


core_module = load_core()
SyncObj: Any = core_module.SyncObj
SyncObjConf: Any = core_module.SyncObjConf
FAIL_REASON: Any = core_module.FAIL_REASON
RAFT_STATE: Any = core_module._RAFT_STATE


class RaftNode(Node):  # type: ignore[misc]  # pysyncobj has no types
    """A member as a pysyncobj `Node`; create it with `raft_node`.

    The hash does not depend on PYTHONHASHSEED, so sets of nodes iterate in the same order in every run of a
    seed.
    """

    id = property(attrgetter("_id"))  # hot path: avoids a Python frame

    def __init__(self, node_id: str) -> None:
        super().__init__(node_id)
        self._hash = int.from_bytes(hashlib.blake2s(node_id.encode(), digest_size=7).digest(), "big")

    def __hash__(self) -> int:
        return self._hash


@lru_cache(maxsize=4096)
def raft_node(node_id: str) -> RaftNode:
    """Return the cached node for `node_id`.

    An iteration does hundreds of member lookups, and identical objects skip the equality check.
    """
    return RaftNode(node_id)
