"""What operators have set on a stack. It applies on top of every release; see docs/reference/settings.md."""

from swarmpy.model.codec import StrictStruct
from swarmpy.model.objects.base import Object

RouteOptions = dict[str, tuple[str, ...]]
"""By option, its values in the syntax of a route. An option without values has its default."""


class RouteSetting(StrictStruct, frozen=True, kw_only=True):
    """What flags have said about one address."""

    service: str = ""
    """The service that a flag gave the route. It is "" if flags only gave options to a file's route."""
    replaces: bool = False
    """Whether the route replaces all routes that the service has in its file, as with `--route`."""
    options: RouteOptions = {}
    """`deny` adds to the file's networks, unless it begins with "none"."""


class Declared(StrictStruct, frozen=True, kw_only=True):
    """The fields of a service that settings can change."""

    routes: str = ""
    replicas: int | None = None
    """None unless it is replicated, without an autoscaler."""
    suspended: bool | None = None
    """None unless it has a schedule."""


class OverrideChoice(StrictStruct, frozen=True, kw_only=True):
    """Whether a deployment that names no file reads the override file. The last `-c` decided that."""

    base: str
    override: str
    is_read: bool


class StackSettings(Object, frozen=True, kw_only=True, tag="stack-setting"):
    """`id` is the stack's name. Routes are keyed by address, and services by their full name."""

    routes: dict[str, RouteSetting] = {}
    protections: dict[str, RouteOptions] = {}
    """By address, the last protections that files gave it, such as `allow` and `basic-auth`. They stay in
    force when a later file omits them.
    """
    replicas: dict[str, int] = {}
    """The counts that were set by hand. 0 is a stop."""
    suspended: tuple[str, ...] = ()
    closes_ports: bool = False
    """Whether `--route` was ever given, after which a file's new ports need a grant."""
    declared: dict[str, Declared] = {}
    """What the present release says about each service that settings have changed."""
    override: OverrideChoice | None = None
