"""Command definitions for `swarmpy swarm`. `init`, `join`, `join-token` and `leave` are also top-level."""

from contextlib import suppress

from swarmpy.cli.commands.service.routes import SETTING_FLAGS
from swarmpy.cli.commands.swarm.settings import FLAGS as DISK_FLAGS
from swarmpy.cli.parser.definitions import Command, CommandGroup, Flag, FlagType
from swarmpy.cli.parser.values import BOOL, DURATION, INT, LIST, STRING, STRINGS, UINT, UINT32, choice
from swarmpy.model.labels import ejection, health, ingress, memory
from swarmpy.model.syntax.durations import parse_duration


def _parse_api_port(text: str) -> int:
    if text != "none" and not (text.isascii() and text.isdecimal() and len(text) <= 5 and int(text) < 65536):
        raise ValueError('use a port from 1 to 65535, or "none" to turn the listener off')
    return 0 if text == "none" else int(text)


def _parse_pause(text: str) -> int:
    if text == "off":
        return 0
    with suppress(ValueError):
        if (duration := parse_duration(text)) >= 0:
            return duration
    raise ValueError('use a duration such as 30m or 2h, or "off" to end the pause')


QUIET_TOKEN = Flag("quiet", BOOL, "Only display token", short="q")
AVAILABILITY = Flag(
    "availability",
    choice("active", "pause", "drain"),
    'Availability of the node ("active", "pause", "drain")',
    default="active",
)
AUTOLOCK = Flag(
    "autolock",
    BOOL,
    "Enable manager autolocking, requiring an unlock key to start a stopped manager",
)
CERT_EXPIRY = Flag(
    "cert-expiry",
    DURATION,
    "Validity period for node certificates (ns|us|ms|s|m|h)",
    default="2160h0m0s",
    field="CAConfig.NodeCertExpiry",
)
EXTERNAL_CA = Flag(
    "external-ca",
    LIST,
    "Specifications of one or more certificate signing endpoints",
    unsupported="certificates are signed by the cluster's own CA only",
)
SPEC_FLAGS = (
    CERT_EXPIRY,
    Flag(
        "dispatcher-heartbeat",
        DURATION,
        "Dispatcher heartbeat period (ns|us|ms|s|m|h)",
        default="5s",
        field="Dispatcher.HeartbeatPeriod",
    ),
    EXTERNAL_CA,
    *SETTING_FLAGS,
    *DISK_FLAGS,
    Flag(
        "ingress-isolation",
        choice(ingress.ON, ingress.OFF),
        'Keep tasks from connecting to each other over the ingress network ("on", "off"; swarmpy extension)',
    ),
    Flag(
        "memory-guard",
        choice(memory.ON, memory.OFF),
        'End a build or task that is about to exhaust its node\'s memory ("on", "off"; swarmpy extension)',
    ),
    Flag(
        "replace-ejected",
        choice(ejection.ON, ejection.OFF),
        'Replace a routed task that keeps failing while its siblings work ("on", "off"; swarmpy extension)',
    ),
    Flag(
        "health-grace",
        choice(health.ON, health.OFF),
        'Leave unhealthy tasks running where stopping them would not help ("on", "off"; swarmpy extension)',
    ),
    Flag(
        "max-snapshots",
        UINT,
        "Number of additional Raft snapshots to retain (stored, but has no effect in swarmpy)",
        default="0",
        field="Raft.KeepOldSnapshots",
        pointer=True,
    ),
    Flag(
        "snapshot-interval",
        UINT,
        "Number of log entries between Raft snapshots (stored, but has no effect in swarmpy)",
        default="10000",
        field="Raft.SnapshotInterval",
    ),
    Flag(
        "task-history-limit",
        INT,
        "Task history retention limit",
        default="5",
        field="Orchestration.TaskHistoryRetentionLimit",
        pointer=True,
    ),
)
ACME_FLAGS = (
    Flag(
        "acme-agree",
        BOOL,
        "Accept the ACME CA's terms, and order certificates for routes (swarmpy extension)",
    ),
    Flag("acme-email", STRING, "Contact address for the ACME CA; also accepts its terms (swarmpy extension)"),
    Flag("acme-eab-kid", STRING, "Key ID of the ACME CA's external account binding (swarmpy extension)"),
    Flag("acme-eab-key-file", STRING, "File with the HMAC key of that binding (swarmpy extension)"),
    Flag("acme-directory", STRING, "URL of an ACME CA other than Let's Encrypt (swarmpy extension)"),
    Flag("acme-ca-file", STRING, "PEM file with the root that verifies the ACME server (swarmpy extension)"),
    Flag(
        "acme-self-check",
        BOOL,
        "Request a test token through each name before ordering (swarmpy extension)",
        default="true",
    ),
)
API_PORT = Flag(
    "api-port",
    FlagType("port", _parse_api_port),
    'TCP port on which the managers serve the API to users, or "none" (swarmpy extension)',
)
UNDERLAY_FLAGS = (
    Flag(
        "underlay",
        choice("plain", "wireguard"),
        'What carries overlay traffic between nodes ("plain", or "wireguard", the default on a public '
        "address; swarmpy extension)",
    ),
    Flag("wireguard-mtu", UINT32, "MTU of the tunnel, or 0 to follow the paths (swarmpy extension)"),
    Flag("wireguard-port", UINT32, "UDP port of the tunnel, 51820 unless given (swarmpy extension)"),
    Flag("wireguard-subnet", STRING, "IPv4 subnet for the tunnel's own addresses (swarmpy extension)"),
)
ADDRESS_FLAGS = (
    Flag("advertise-addr", STRING, 'Advertised address (format: "<ip|interface>[:port]")'),
    Flag(
        "data-path-addr",
        STRING,
        'Address or interface to use for data path traffic (format: "<ip|interface>")',
    ),
    Flag("listen-addr", STRING, 'Listen address (format: "<ip|interface>[:port]")', default="0.0.0.0:2377"),
)

GROUP = CommandGroup(
    "swarm",
    "Manage the swarm",
    (
        Command(
            "init",
            "Initialize a swarm",
            "swarmpy.cli.commands.swarm.handlers:init",
            flags=(
                *ADDRESS_FLAGS,
                *SPEC_FLAGS,
                *ACME_FLAGS,
                *UNDERLAY_FLAGS,
                API_PORT,
                AUTOLOCK,
                AVAILABILITY,
                Flag(
                    "data-path-port",
                    UINT32,
                    "Port number to use for data path traffic (1024 - 49151). If no value is "
                    "set or is set to 0, the default port (4789) is used.",
                ),
                Flag("default-addr-pool", LIST, "default address pool in CIDR format"),
                Flag(
                    "default-addr-pool-mask-length",
                    UINT32,
                    "default address pool subnet mask length",
                    default="24",
                ),
                Flag("force-new-cluster", BOOL, "Force create a new cluster from current state"),
            ),
            examples={
                "Create a cluster that the other nodes reach at this address": (
                    "swarmpy init --advertise-addr 192.0.2.10"
                ),
                "Also accept the terms of Let's Encrypt, to get certificates for routes": (
                    "swarmpy init --advertise-addr 192.0.2.10 --acme-agree"
                ),
            },
        ),
        Command(
            "join",
            "Join a swarm as a node and/or manager",
            "swarmpy.cli.commands.swarm.handlers:join",
            args="HOST:PORT",
            count=(1, 1),
            flags=(
                *ADDRESS_FLAGS,
                AVAILABILITY,
                Flag("token", STRING, "Token for entry into the swarm"),
                Flag(
                    "token-file",
                    STRING,
                    'Read the token from a file, or from stdin with "-" (swarmpy extension)',
                ),
            ),
            examples={
                "Join with the token that 'swarmpy join-token worker' prints on a manager": (
                    "swarmpy join --token TOKEN 192.0.2.10:2377"
                ),
                "Keep the token out of the shell's history": (
                    "swarmpy join --token-file token.txt 192.0.2.10:2377"
                ),
            },
        ),
        Command(
            "join-token",
            "Manage join tokens",
            "swarmpy.cli.commands.swarm.handlers:join_token",
            args="(worker|manager)",
            count=(1, 1),
            completes=("worker", "manager"),
            flags=(QUIET_TOKEN, Flag("rotate", BOOL, "Rotate join token")),
            examples={
                "Print the command that joins a machine as a worker": "swarmpy join-token worker",
            },
        ),
        Command(
            "leave",
            "Leave the swarm",
            "swarmpy.cli.commands.swarm.handlers:leave",
            flags=(Flag("force", BOOL, "Force this node to leave the swarm, ignoring warnings", short="f"),),
        ),
        Command(
            "update",
            "Update the swarm",
            "swarmpy.cli.commands.swarm.handlers:update",
            flags=(
                *SPEC_FLAGS,
                *ACME_FLAGS,
                *UNDERLAY_FLAGS,
                API_PORT,
                Flag(
                    "pause-repairs",
                    FlagType("duration", _parse_pause),
                    'Let no repair stop or move a running task for this long; "off" ends that '
                    "(swarmpy extension)",
                ),
                Flag(
                    "api-rotate-root",
                    BOOL,
                    "Replace the API's root certificate, which revokes all users' tokens (swarmpy extension)",
                ),
                Flag(
                    "autolock",
                    BOOL,
                    "Change manager autolocking setting",
                    field="EncryptionConfig.AutoLockManagers",
                ),
                Flag(
                    "acme-dns-secret",
                    STRING,
                    "Secret with the DNS provider for wildcard certificates (swarmpy extension)",
                ),
                Flag(
                    "default-addr-pool-add",
                    STRINGS,
                    "Add a default address pool in CIDR format (swarmpy extension)",
                ),
                Flag(
                    "release-history-limit",
                    UINT,
                    "Number of releases to keep of each stack (swarmpy extension)",
                ),
                Flag("wireguard-rotate-keys", BOOL, "Replace every node's tunnel key (swarmpy extension)"),
                Flag(
                    "volume-affinity",
                    choice("auto", "preferred", "required", "none"),
                    'Default volume affinity ("auto", "preferred", "required", "none"; swarmpy extension)',
                ),
            ),
            examples={
                "Accept the terms of Let's Encrypt, to get certificates for routes": (
                    "swarmpy swarm update --acme-agree"
                ),
                "Let users connect to the managers with their tokens": (
                    "swarmpy swarm update --api-port 2376"
                ),
            },
        ),
        Command(
            "ca",
            "Display and rotate the root CA",
            "swarmpy.cli.commands.swarm.ca:run",
            flags=(
                Flag("ca-cert", STRING, "PEM file with the new root CA certificate"),
                Flag("ca-key", STRING, "PEM file with the new root CA key"),
                CERT_EXPIRY,
                Flag("detach", BOOL, "Exit immediately instead of waiting for the rotation", short="d"),
                EXTERNAL_CA,
                Flag("internal", BOOL, "Display the CA of routes with tls=internal (swarmpy extension)"),
                Flag("quiet", BOOL, "Suppress progress output", short="q"),
                Flag("rotate", BOOL, "Rotate the root CA, to a generated one unless --ca-cert is given"),
            ),
        ),
        Command("unlock", "Unlock swarm", "swarmpy.cli.commands.swarm.unlock:unlock"),
        Command(
            "unlock-key",
            "Manage the unlock key",
            "swarmpy.cli.commands.swarm.unlock:unlock_key",
            flags=(QUIET_TOKEN, Flag("rotate", BOOL, "Rotate unlock key")),
        ),
    ),
)
