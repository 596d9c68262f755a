"""Import pysyncobj without its global side effect.

On import it replaces `socket.inet_ntop` process-wide with a function that works only on Windows. The package
imports this module first, to restore the original.
"""

from __future__ import annotations

import socket

_inet_ntop = socket.inet_ntop

import pysyncobj  # noqa: E402  between saving and restoring the function
import pysyncobj.pickle  # noqa: E402  likewise

socket.inet_ntop = _inet_ntop

__all__ = ["pysyncobj"]
