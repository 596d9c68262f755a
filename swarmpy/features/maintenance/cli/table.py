"""Command definitions for `swarmpy node upgrade` and `node reboot`."""

from swarmpy.cli.commands.node import python_source
from swarmpy.cli.parser.definitions import Command, Flag
from swarmpy.cli.parser.values import BOOL, POSITIVE_DURATION, STRING

_ARGS = "[NODE|ssh://[USER@]HOST[:PORT]...]"
_FLAGS = (
    Flag("all", BOOL, "Take every node"),
    Flag("allow-downtime", BOOL, "Go on although a service or the cluster's API will be down for a while"),
    Flag("plan", BOOL, "Check everything and print the steps, but change nothing"),
    Flag("ssh-user", STRING, "User to log in as, unless an ssh:// URL names one"),
    Flag("timeout", POSITIVE_DURATION, "Time for a node to empty, to return, or to recover", default="10m"),
)

COMMANDS = (
    Command(
        "upgrade",
        "Upgrade nodes to this version over ssh, one at a time",
        "swarmpy.features.maintenance.cli.upgrade:upgrade",
        args=_ARGS,
        count=(0, -1),
        completes="node",
        flags=(*_FLAGS, *python_source.FLAGS),
        examples={"Upgrade the cluster": "swarmpy node upgrade --all --ssh-user admin"},
    ),
    Command(
        "reboot",
        "Reboot nodes over ssh, one at a time, after moving their tasks away",
        "swarmpy.features.maintenance.cli.reboot:reboot",
        args=_ARGS,
        count=(0, -1),
        completes="node",
        flags=(
            *_FLAGS,
            Flag("if-required", BOOL, "Reboot only the machines that have /run/reboot-required"),
            Flag(
                "load-balancer-wait",
                POSITIVE_DURATION,
                "Time for an external load balancer to notice that a node has left, or is back",
                default="5s",
            ),
            Flag("move-volumes", BOOL, "Move local volumes to other nodes instead of waiting for the node"),
            Flag("run", STRING, "Shell command to run as root on each machine before its reboot"),
        ),
        examples={
            "Patch every machine": "swarmpy node reboot --all --if-required \\\n"
            "  --run 'apt-get update && apt-get -y upgrade --with-new-pkgs'"
        },
    ),
)
