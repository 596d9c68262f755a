"""Command definitions for `swarmpy network`."""

from swarmpy.cli.commands.common_flags import FILTERS, FORMAT
from swarmpy.cli.parser.definitions import Command, CommandGroup, Flag
from swarmpy.cli.parser.values import BOOL, FILTER, INT, LABELS, LIST, MAP, STRING, STRINGS, choice

_CREATE_FLAGS = (
    Flag("attachable", BOOL, "Enable manual container attachment"),
    Flag("aux-address", MAP, "Auxiliary IPv4 or IPv6 addresses used by Network driver"),
    Flag("config-from", STRING, "The network from which to copy the configuration"),
    Flag("config-only", BOOL, "Create a configuration only network"),
    Flag(
        "driver",
        choice("bridge", "ipvlan", "macvlan", "overlay"),
        'Driver to manage the Network: "overlay" spans the cluster, others are local to this node',
        short="d",
        default="bridge",
    ),
    Flag("gateway", STRINGS, "IPv4 or IPv6 Gateway for the master subnet"),
    Flag("ingress", BOOL, "Create swarm routing-mesh network"),
    Flag("internal", BOOL, "Restrict external access to the network"),
    Flag("ip-range", STRINGS, "Allocate container ip from a sub-range"),
    Flag("ipam-driver", STRING, "IP Address Management Driver", default="default"),
    Flag("ipam-opt", MAP, "Set IPAM driver specific options"),
    Flag("ipv4", BOOL, "Enable or disable IPv4 address assignment", default="true"),
    Flag("ipv6", BOOL, "Enable or disable IPv6 address assignment"),
    Flag("label", LABELS, "Set metadata on a network"),
    Flag("opt", MAP, "Set driver specific options", short="o"),
    Flag("scope", STRING, "Control the network's scope"),
    Flag("subnet", STRINGS, "Subnet in CIDR format that represents a network segment"),
)
_CONNECT_FLAGS = (
    Flag("alias", STRINGS, "Add network-scoped alias for the container"),
    Flag("driver-opt", STRINGS, "driver options for the network"),
    Flag("gw-priority", INT, "Highest gw-priority provides the default gateway"),
    Flag("ip", STRING, 'IPv4 address (e.g., "172.30.100.104")'),
    Flag("ip6", STRING, 'IPv6 address (e.g., "2001:db8::33")'),
    Flag("link", LIST, "Add link to another container"),
    Flag("link-local-ip", STRINGS, "Add a link-local address for the container"),
)

GROUP = CommandGroup(
    "network",
    "Manage networks",
    (
        Command(
            "create",
            "Create a network",
            "swarmpy.cli.commands.network.handlers:create",
            args="NETWORK",
            count=(1, 1),
            flags=_CREATE_FLAGS,
        ),
        Command(
            "ls",
            "List networks",
            "swarmpy.cli.commands.network.handlers:ls",
            aliases=("list",),
            flags=(
                FILTERS,
                FORMAT,
                Flag("no-trunc", BOOL, "Do not truncate the output"),
                Flag("quiet", BOOL, "Only display network IDs", short="q"),
            ),
        ),
        Command(
            "inspect",
            "Display detailed information on one or more networks",
            "swarmpy.cli.commands.network.handlers:inspect",
            args="NETWORK [NETWORK...]",
            count=(1, -1),
            completes="network",
            flags=(
                Flag("format", STRING, "Format output: 'json', or a Go template", short="f"),
                Flag("verbose", BOOL, "Verbose output for diagnostics", short="v"),
            ),
        ),
        Command(
            "rm",
            "Remove one or more networks",
            "swarmpy.cli.commands.network.handlers:remove",
            aliases=("remove",),
            args="NETWORK [NETWORK...]",
            count=(1, -1),
            completes="network",
            flags=(Flag("force", BOOL, "Do not error if the network does not exist", short="f"),),
        ),
        Command(
            "prune",
            "Remove all unused networks",
            "swarmpy.cli.commands.network.handlers:prune",
            flags=(
                Flag("filter", FILTER, 'Provide filter values (e.g. "until=<timestamp>")'),
                Flag("force", BOOL, "Do not prompt for confirmation", short="f"),
            ),
        ),
        Command(
            "connect",
            "Connect a container on this node to a network",
            "swarmpy.cli.commands.network.handlers:connect",
            args="NETWORK CONTAINER",
            count=(2, 2),
            completes="network",
            flags=_CONNECT_FLAGS,
        ),
        Command(
            "disconnect",
            "Disconnect a container on this node from a network",
            "swarmpy.cli.commands.network.handlers:disconnect",
            args="NETWORK CONTAINER",
            count=(2, 2),
            completes="network",
            flags=(Flag("force", BOOL, "Force the container to disconnect from a network", short="f"),),
        ),
    ),
)
