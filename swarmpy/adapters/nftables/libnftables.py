"""libnftables, by ctypes: a transaction of nft commands takes a fifth of a millisecond, where starting the
nft program takes a hundred times as long.

What belongs here: running commands in the calling thread's namespace. What does not: their text (balancer_rules.py).
"""

from __future__ import annotations

import ctypes
import threading
from functools import cache

from swarmpy.adapters.linux import netlink
from swarmpy.ports import NetworkError

SONAME = "libnftables.so.1"
_MAX_ERROR_LENGTH = 300
_lock = threading.Lock()
"""The library keeps tables of its own that it does not lock."""


@cache
def _load_library() -> ctypes.CDLL:
    try:
        library = ctypes.CDLL(SONAME)
    except OSError:
        raise NetworkError(
            f"{SONAME} was not found, which balances connections between a service's tasks; "
            "install it: apt-get install libnftables1 (Debian, Ubuntu), dnf install nftables (Fedora)"
        ) from None
    library.nft_ctx_new.restype = ctypes.c_void_p
    library.nft_ctx_new.argtypes = [ctypes.c_uint32]
    library.nft_ctx_free.argtypes = [ctypes.c_void_p]
    library.nft_run_cmd_from_buffer.argtypes = [ctypes.c_void_p, ctypes.c_char_p]
    for call in (library.nft_ctx_buffer_output, library.nft_ctx_buffer_error):
        call.argtypes = [ctypes.c_void_p]
    for call in (library.nft_ctx_get_output_buffer, library.nft_ctx_get_error_buffer):
        call.argtypes = [ctypes.c_void_p]
        call.restype = ctypes.c_char_p
    return library


def run(commands: str) -> str:
    """Carry out the commands as one transaction (all or none), in the namespace in which the thread is; what
    they print. When it returns, no packet is on its way by rules that were removed. Raises FabricError.

    A context is made each time: one that is kept would keep a namespace alive.
    """
    library = _load_library()
    with _lock:
        _check_socket()
        context = library.nft_ctx_new(0)
        if not context:
            raise NetworkError("nftables cannot be reached; this needs root and a kernel with nf_tables")
        library.nft_ctx_buffer_output(context)
        library.nft_ctx_buffer_error(context)
        status = library.nft_run_cmd_from_buffer(context, commands.encode())
        stdout = library.nft_ctx_get_output_buffer(context) or b""
        stderr = library.nft_ctx_get_error_buffer(context) or b""
    try:
        _wait_for_release()
    except OSError as error:
        raise NetworkError(f"the kernel does not say when rules are gone: {error}") from None
    finally:
        with _lock:
            library.nft_ctx_free(context)
    if status:
        raise NetworkError(f"nftables refused: {stderr.decode(errors='replace').strip()[:_MAX_ERROR_LENGTH]}")
    return str(stdout.decode(errors="replace"))


def _check_socket() -> None:
    """The library ends the whole process where it gets no socket of this kind. Raises FabricError."""
    try:
        netlink.open_socket(netlink.NETFILTER).close()
    except OSError as error:
        raise NetworkError(f"nftables cannot be reached: {error.strerror}") from None


def _wait_for_release() -> None:
    """Wait until the kernel has let go of what was removed in the namespace: 5 to 30 ms, where anything was.
    It does so whenever a socket like this one is closed. The context has one too: closed first, it would have
    everybody else wait for the library."""
    with netlink.open_socket(netlink.NETFILTER) as one:
        one.bind((0, 0))
