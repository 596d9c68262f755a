"""Import pysyncobj without its global side effect.

Its module `win_inet_pton` replaces `socket.inet_ntop` process-wide with a function that needs Windows.
The package imports this module first, to put an empty one in its place. Restoring the function afterwards
would not do: a worker imports Raft when it is promoted, while other threads are running.
"""

import sys
from types import ModuleType

_WINDOWS_ONLY = "pysyncobj.win_inet_pton"
sys.modules.setdefault(_WINDOWS_ONLY, ModuleType(_WINDOWS_ONLY))

import pysyncobj  # noqa: E402  after the replacement
import pysyncobj.pickle  # noqa: E402  likewise

__all__ = ["pysyncobj"]
