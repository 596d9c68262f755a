"""ctypes binding for libnftables.

A transaction takes 0.2 ms. Starting the nft program takes a hundred times as long.
"""

import ctypes
import threading
from functools import cache

from swarmpy.adapters.linux import netlink
from swarmpy.ports import NetworkError

SONAME = "libnftables.so.1"
_MAX_ERROR_LENGTH = 300
_lock = threading.Lock()
"""libnftables has global state and is not thread-safe."""


@cache
def _load_library() -> ctypes.CDLL:
    try:
        library = ctypes.CDLL(SONAME)
    except OSError:
        raise NetworkError(
            f"{SONAME} not found; load balancing requires it. Install it: apt-get install libnftables1 "
            "(Debian, Ubuntu), dnf install nftables (Fedora)"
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
    """Run `commands` as one atomic transaction in the calling thread's namespace and return the output.

    On return, no packet is still traversing a removed rule. Each call creates a new context, because a cached
    one would keep its namespace alive. Raises NetworkError.
    """
    library = _load_library()
    with _lock:
        _check_socket()
        context = library.nft_ctx_new(0)
        if not context:
            raise NetworkError("cannot access nftables: libnftables could not create a context")
        library.nft_ctx_buffer_output(context)
        library.nft_ctx_buffer_error(context)
        status = library.nft_run_cmd_from_buffer(context, commands.encode())
        stdout = library.nft_ctx_get_output_buffer(context) or b""
        stderr = library.nft_ctx_get_error_buffer(context) or b""
    try:
        _wait_for_release()
    except OSError as error:
        raise NetworkError(f"cannot wait for the kernel to release removed nftables rules: {error}") from None
    finally:
        with _lock:
            library.nft_ctx_free(context)
    if status:
        raise NetworkError(
            f"nftables command failed: {stderr.decode(errors='replace').strip()[:_MAX_ERROR_LENGTH]}"
        )
    return str(stdout.decode(errors="replace"))


def _check_socket() -> None:
    """Raise NetworkError if no netfilter socket can be opened. libnftables would exit the process."""
    try:
        netlink.open_socket(netlink.NETFILTER).close()
    except OSError as error:
        raise NetworkError(f"cannot access nftables: {error.strerror}") from None


def _wait_for_release() -> None:
    """Wait until the kernel has released the namespace's removed rules: 5 to 30 ms, if there are any.

    Closing a netfilter socket blocks until then. Freeing the context first would do the same, but while
    holding `_lock`.
    """
    with netlink.open_socket(netlink.NETFILTER) as sock:
        sock.bind((0, 0))
