"""User-facing errors.

Each has a message and a gRPC status code name, because Docker clients look for those in error text.
api/errors.py maps them to HTTP statuses.

    ClusterError
    ├── InvalidArgument       invalid request
    ├── NotFound              no such object
    ├── AlreadyExists         name conflict
    ├── FailedPrecondition    valid request, wrong cluster state
    ├── PermissionDenied      caller not authorized
    ├── Unimplemented         Swarm feature that swarmpy does not support
    ├── Unknown               unparsable expression (Docker: 500 with this code)
    ├── OutOfSequence         stale object version (Docker: 500 "update out of sequence")
    ├── Unavailable           no leader, no quorum, locked or not in a cluster; a retry may succeed
    └── Internal              bug in swarmpy
"""


class ClusterError(Exception):
    """Base class of user-facing errors. `code` is the gRPC status code name."""

    code = "Unknown"

    def __init__(self, message: str) -> None:
        super().__init__(message)
        self.message = message


class InvalidArgument(ClusterError):
    """The request is malformed or can never be satisfied."""

    code = "InvalidArgument"


class NotFound(ClusterError):
    """The requested object does not exist."""

    code = "NotFound"


class AlreadyExists(ClusterError):
    """Another object has the same name."""

    code = "AlreadyExists"


class FailedPrecondition(ClusterError):
    """The current cluster state does not allow the request."""

    code = "FailedPrecondition"


class PermissionDenied(ClusterError):
    """The caller's role does not allow the request."""

    code = "PermissionDenied"


class Unimplemented(ClusterError):
    """The request uses a Swarm feature that this version of swarmpy does not support."""

    code = "Unimplemented"


class Unknown(ClusterError):
    """An error that Docker leaves unclassified, such as an unparsable placement constraint."""

    code = "Unknown"


class OutOfSequence(ClusterError):
    """The given version index is not the object's current one."""

    code = "Unknown"

    def __init__(self, message: str = "update out of sequence") -> None:
        super().__init__(message)


class Unavailable(ClusterError):
    """The request cannot be served now; a retry may succeed."""

    code = "Unavailable"


class Ambiguous(Unavailable):
    """The outcome of a write is unknown: it may or may not have been applied."""

    code = "Unavailable"


class Internal(ClusterError):
    """A bug in swarmpy. Details are in the daemon log."""

    code = "Internal"


_BY_NAME: dict[str, type[ClusterError]] = {
    kind.__name__: kind
    for kind in (InvalidArgument, NotFound, AlreadyExists, FailedPrecondition, PermissionDenied,
                 Unimplemented, Unknown, OutOfSequence, Unavailable, Ambiguous, Internal)
}  # fmt: skip


def error_from_name(name: str, message: str) -> ClusterError:
    """Rebuild an error from the class name sent by another node. An unknown name gives `Internal`."""
    return _BY_NAME.get(name, Internal)(message)
