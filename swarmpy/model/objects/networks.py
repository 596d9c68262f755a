"""Networks, the addresses allocated in them, and attached standalone containers."""

from swarmpy.model.codec import StrictStruct
from swarmpy.model.objects.base import Object
from swarmpy.model.specs import NetworkSpec, network_view


class Subnet(StrictStruct, frozen=True, kw_only=True):
    """A network's subnet and its allocation settings.

    An empty `ip_range` means the whole subnet. `reserved` addresses are never allocated. `cursor` is the
    offset of the last allocated address, so that a freed address is not reused immediately.
    """

    subnet: str
    gateway: str
    ip_range: str = ""
    reserved: tuple[str, ...] = ()
    cursor: int = 0


class Network(Object, frozen=True, kw_only=True, tag="network"):
    """An overlay network. All its subnets share one VXLAN ID."""

    name: str
    spec: str = "{}"
    subnets: tuple[Subnet, ...] = ()
    vni: int = 0

    @property
    def view(self) -> NetworkSpec:
        """Typed view of the spec."""
        return network_view(self.spec)


class Vip(StrictStruct, frozen=True, gc=False):
    """A service's virtual IP on a network, in CIDR notation (10.0.1.2/24)."""

    network_id: str
    address: str


class Attachment(StrictStruct, frozen=True, kw_only=True, gc=False):
    """A task's attachment to a network.

    `addresses` are in CIDR notation, IPv4 first, and fixed for the task's lifetime. `aliases` are DNS names
    in addition to the service's.
    """

    network_id: str
    addresses: tuple[str, ...] = ()
    aliases: tuple[str, ...] = ()
    driver_opts: dict[str, str] = {}


class StandaloneContainer(Object, frozen=True, kw_only=True, tag="guest"):
    """A user-created container on attachable networks: in Swarm, a task with the "attachment" runtime.

    It keeps its attachments until it is disconnected or removed. `node_id` never changes.
    """

    node_id: str
    name: str = ""
    """The container's name. Like `container_id`, it is "" until known."""
    container_id: str = ""
    hostname: str = ""
    networks: tuple[Attachment, ...] = ()
    """Network attachments, sorted by network ID; never empty."""
