"""Command definitions for `swarmpy node`."""

from swarmpy.cli.commands.common_flags import FILTERS, FORMAT, INSPECT_FLAGS, PS_FLAGS, QUIET_IDS
from swarmpy.cli.commands.node import python_source
from swarmpy.cli.parser.definitions import Command, CommandGroup, Flag
from swarmpy.cli.parser.values import BOOL, LABELS, LIST, STRING, choice

GROUP = CommandGroup(
    "node",
    "Manage nodes",
    (
        Command(
            "ls",
            "List nodes in the swarm",
            "swarmpy.cli.commands.node.handlers:ls",
            aliases=("list",),
            flags=(FILTERS, FORMAT, QUIET_IDS),
        ),
        Command(
            "add",
            "Install swarmpy on machines over ssh and join them to the swarm",
            "swarmpy.cli.commands.node.add:add",
            args="ssh://[USER@]HOST[:PORT] [ssh://...]",
            count=(1, -1),
            flags=(
                Flag("advertise-addr", STRING, 'Advertised address (format: "<ip|interface>[:port]")'),
                Flag(
                    "availability",
                    choice("active", "pause", "drain"),
                    'Availability of the node ("active", "pause", "drain")',
                    default="active",
                ),
                Flag("data-path-addr", STRING, 'Address for data path traffic (format: "<ip|interface>")'),
                Flag("label", LABELS, "Node label (key=value)"),
                Flag(
                    "listen-addr",
                    STRING,
                    'Listen address (format: "<ip|interface>[:port]")',
                    default="0.0.0.0:2377",
                ),
                *python_source.FLAGS,
                Flag(
                    "role",
                    choice("worker", "manager"),
                    'Role of the node ("worker", "manager")',
                    default="worker",
                ),
            ),
            examples={
                "Add a worker": "swarmpy node add ssh://admin@w1",
                "Add two managers; a cluster with three survives the loss of one": (
                    "swarmpy node add --role manager ssh://admin@m2 ssh://admin@m3"
                ),
            },
        ),
        Command(
            "inspect",
            "Display detailed information on one or more nodes",
            "swarmpy.cli.commands.node.handlers:inspect",
            args="self|NODE [NODE...]",
            count=(1, -1),
            flags=INSPECT_FLAGS,
            completes="node",
        ),
        Command(
            "ps",
            "List tasks running on one or more nodes, defaults to current node",
            "swarmpy.cli.commands.node.handlers:ps",
            args="[NODE...]",
            count=(0, -1),
            flags=PS_FLAGS,
            completes="node",
        ),
        Command(
            "update",
            "Update a node",
            "swarmpy.cli.commands.node.handlers:update",
            args="NODE",
            count=(1, 1),
            completes="node",
            flags=(
                Flag(
                    "availability",
                    choice("active", "pause", "drain"),
                    'Availability of the node ("active", "pause", "drain")',
                ),
                Flag("role", choice("worker", "manager"), 'Role of the node ("worker", "manager")'),
                Flag("label-add", LABELS, "Add or update a node label (key=value)"),
                Flag("label-rm", LIST, "Remove a node label if exists"),
                Flag(
                    "move-volumes",
                    BOOL,
                    "With --availability drain, first move the tasks' volumes to other nodes",
                ),
                Flag("wait", BOOL, "Show progress until the tasks that must leave the node have stopped"),
            ),
            examples={
                "Move the tasks off a node before maintenance": (
                    "swarmpy node update --availability drain --wait w1"
                ),
                "Let it take tasks again": "swarmpy node update --availability active w1",
            },
        ),
        Command(
            "promote",
            "Promote one or more nodes to manager in the swarm",
            "swarmpy.cli.commands.node.handlers:promote",
            args="NODE [NODE...]",
            count=(1, -1),
            completes="node",
        ),
        Command(
            "demote",
            "Demote one or more nodes from manager in the swarm",
            "swarmpy.cli.commands.node.handlers:demote",
            args="NODE [NODE...]",
            count=(1, -1),
            completes="node",
        ),
        Command(
            "reconnect",
            "Point this node at a manager's new address, keeping its containers",
            "swarmpy.cli.commands.backup.handlers:reconnect",
            args="HOST:PORT",
            count=(1, 1),
            flags=(Flag("force", BOOL, "On a former manager, become a worker and delete the Raft log"),),
        ),
        Command(
            "rm",
            "Remove one or more nodes from the swarm",
            "swarmpy.cli.commands.node.handlers:remove",
            aliases=("remove",),
            args="NODE [NODE...]",
            count=(1, -1),
            completes="node",
            flags=(Flag("force", BOOL, "Force remove a node from the swarm", short="f"),),
        ),
    ),
)
