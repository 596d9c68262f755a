"""The commands that join `swarmpy stack`."""

from swarmpy.cli.commands.common_flags import FORMAT
from swarmpy.cli.parser.definitions import Command, Flag
from swarmpy.cli.parser.values import BOOL, BYTES, DECIMAL, DURATION, LIST, STRING, STRINGS, UINT
from swarmpy.features.stacks.cli.table import TAKE_OVER

_HANDLERS = "swarmpy.features.git.cli.handlers"
_FOLLOW_FLAGS = (
    Flag("branch", STRING, "Branch, tag, or pattern for tags such as v* (default: the default branch)"),
    Flag("build-cpus", DECIMAL, "CPUs that a build may use (default 2)"),
    Flag("build-memory", BYTES, "Memory that a build may use, if its node can spare it (default 2GiB)"),
    Flag("build-size", BYTES, "Disk space that a build may use, and the size of an image (default 10GiB)"),
    Flag("build-timeout", DURATION, "Time for the builds of a commit (default 30m)"),
    Flag(
        "compose-file", STRINGS, "Path of a Compose file in the repository (default: compose.yaml)", short="c"
    ),
    Flag("detach", BOOL, "Exit without waiting for the deployment", short="d"),
    Flag("env-file", LIST, "Replace all stored variables with this file's; they serve as .env"),
    Flag("host-key", STRING, "Pin this key of the SSH server (default: the first that it presents)"),
    Flag("images", BOOL, "Also deploy when a tag in the file has a new digest"),
    Flag(
        "interval", DURATION, "Time between polls (default: 10s, or up to 1m with many stacks on one server)"
    ),
    Flag("label-routes", BOOL, "From now on, make routes of the labels for Traefik and other proxies"),
    Flag("plan", BOOL, "Show what the newest commit would change or lacks, without storing or building"),
    Flag("preview-domain", STRING, "Serve each preview at BRANCH.DOMAIN"),
    Flag("preview-env-file", LIST, "Store the variables of this local file for the previews"),
    Flag("preview-grant", LIST, 'Give every preview this grant, in place of the earlier ones; "" for none'),
    Flag("preview-limit", UINT, "Maximum number of previews (default 5)"),
    Flag(
        "previews", STRING, 'Deploy each branch that matches this pattern as a stack of its own; "" for none'
    ),
    Flag("read-as-compose", BOOL, "From now on, read all of the files as Compose does"),
    Flag("registry-auth", LIST, "Store this machine's login for a registry, such as ghcr.io or docker.io"),
    Flag("route", LIST, "Store a route as SERVICE=ROUTE; it overrides the service's own, and needs no grant"),
    Flag("route-rm", LIST, "Remove the stored route with this HOST[/PATH]"),
    TAKE_OVER,
    Flag("token-file", STRING, "Read the token for an HTTPS URL from a file"),
    Flag("webhook", BOOL, "Accept a webhook that starts a poll early, and print its URL and secret"),
)
_ENV = "swarmpy.features.git.cli.env"
_PREVIEWS = Flag("previews", BOOL, "Act on the variables that the stack's previews share")
_CHANGE_FLAGS = (
    Flag("detach", BOOL, "Exit without waiting for the deployment", short="d"),
    Flag("no-deploy", BOOL, "Only store the change, unchecked, for the next deployment"),
    Flag("path", STRING, "Act on the env, secret or config file with this path from the repository's root"),
    _PREVIEWS,
)

COMMANDS = (
    Command(
        "build-log",
        "Print the log of a followed stack's build, by default the last",
        f"{_HANDLERS}:build_log",
        args="STACK [BUILD]",
        count=(1, 2),
        completes="stack",
    ),
    Command(
        "builds",
        "List the commits that a followed stack has tried to deploy",
        f"{_HANDLERS}:builds",
        args="STACK",
        count=(1, 1),
        flags=(FORMAT,),
        completes="stack",
    ),
    Command(
        "env ls",
        "List the stored variables of a followed stack",
        f"{_ENV}:ls",
        args="STACK",
        count=(1, 1),
        flags=(FORMAT, _PREVIEWS, Flag("reveal", BOOL, "Show the values")),
        aliases=("env list",),
        completes="stack",
    ),
    Command(
        "env set",
        "Store variables of a followed stack, and deploy the commit that runs with them",
        f"{_ENV}:set_variables",
        args="STACK [NAME=VALUE...]",
        count=(1, -1),
        flags=(
            *_CHANGE_FLAGS,
            Flag("env-file", LIST, 'Read variables from a local file, or "-" for standard input'),
            Flag("use-stored", BOOL, "Switch from the committed to the stored values: of each NAME, or all"),
            Flag(
                "value-file",
                STRING,
                'File with the value of one NAME, or the content of --path; "-" is standard input',
            ),
        ),
        completes="stack",
        examples={
            "Change one variable": "swarmpy stack env set shop SIGNUP=closed",
            "Store an env file that is not committed": (
                "swarmpy stack env set --path api/.env --env-file api.env shop"
            ),
        },
    ),
    Command(
        "env unset",
        "Remove stored variables or a stored file, and deploy the commit that runs",
        f"{_ENV}:unset",
        args="STACK [NAME...]",
        count=(1, -1),
        flags=_CHANGE_FLAGS,
        completes="stack",
    ),
    Command(
        "follow",
        "Deploy each commit of a git branch; omitted options keep their values",
        f"{_HANDLERS}:follow",
        args="STACK [URL]",
        count=(1, 2),
        flags=_FOLLOW_FLAGS,
        completes="stack",
        examples={
            "Deploy the default branch whenever it changes": (
                "swarmpy stack follow --route web=example.com shop git@example.com:shop.git"
            ),
            "Deploy the newest commit again, after a failure or a rollback": "swarmpy stack follow shop",
        },
    ),
    Command(
        "unfollow",
        "Stop deploying commits and stop the previews; the stack and its settings stay",
        f"{_HANDLERS}:unfollow",
        args="STACK",
        count=(1, 1),
        completes="stack",
    ),
)
