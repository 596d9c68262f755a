"""Shell completion scripts and candidates.

The scripts pass the command line to `swarmpy __complete WORD...`. Candidates come from the command
definitions, and object names from the daemon. If the daemon is unreachable, names are silently omitted.
"""

from swarmpy.cli.format.output import echo
from swarmpy.cli.parser import registry as commands
from swarmpy.cli.parser.definitions import Command, CommandError, Flag, ParsedArgs
from swarmpy.client import contexts
from swarmpy.client.api import Client, is_ssh
lazy from swarmpy.client.ssh.address import parse_address
lazy from swarmpy.client.ssh.tunnel import tunnel_to

BASH = r"""# swarmpy completion for bash: source <(swarmpy completion bash)
_swarmpy() {
    local IFS=$'\n'
    COMPREPLY=($(swarmpy __complete "${COMP_WORDS[@]:1:COMP_CWORD}" 2>/dev/null))
    if [[ ${COMPREPLY[0]-} == *= ]]; then compopt -o nospace; fi
}
complete -o default -F _swarmpy swarmpy
"""
ZSH = r"""#compdef swarmpy
# swarmpy completion for zsh: source <(swarmpy completion zsh)
_swarmpy() {
    local -a found
    found=("${(@f)$(swarmpy __complete "${(@)words[2,CURRENT]}" 2>/dev/null)}")
    compadd -a found
}
compdef _swarmpy swarmpy
"""
FISH = r"""# swarmpy completion for fish: swarmpy completion fish | source
function __swarmpy_complete
    set -l words (commandline -opc) (commandline -ct)
    swarmpy __complete $words[2..-1] 2>/dev/null
end
complete -c swarmpy -f -a '(__swarmpy_complete)'
"""
_NETWORK_FLAGS = frozenset(("network", "network-add", "network-rm"))
_SCRIPTS = {"bash": BASH, "zsh": ZSH, "fish": FISH}


def print_script(parsed: ParsedArgs) -> int:
    """Print the completion script for a shell."""
    shell = parsed.args[0]
    if shell not in _SCRIPTS:
        raise CommandError(f"unsupported shell {shell}: only {', '.join(_SCRIPTS)} are supported")
    echo(_SCRIPTS[shell].rstrip("\n"))
    return 0


def complete(words: list[str], host: str) -> int:
    """Print the candidates for the last of `words`, one per line."""
    last = words[-1] if words else ""
    for word in candidates(words[:-1], last, host):
        if word.startswith(last):
            echo(word)
    return 0


def candidates(before: list[str], last: str, host: str) -> list[str]:
    """Return the candidates for the position of `last`, given the words `before` it."""
    words = list(before)
    while words and words[0].startswith("-"):
        flag = words.pop(0)
        if flag in ("-H", "--host") and words:
            host = words.pop(0)
        elif flag in ("-c", "--context") and words:
            contexts.override(words.pop(0))
    if not words:
        return _top_level_candidates(last)
    word = words.pop(0)
    if word in commands.TOP_LEVEL:
        return _command_candidates(commands.load_top_level(word), words, last, host)
    if word not in commands.GROUPS:
        return []
    group = commands.load_group(word)
    if not words:
        return sorted({subcommand.name.split()[0] for subcommand in group.commands})
    name = words.pop(0)
    if subgroup := group.subgroup(name):
        if not words:
            return sorted(subcommand.name.split()[1] for subcommand in subgroup.commands)
        name += f" {words.pop(0)}"
    command = group.find(name)
    return _command_candidates(command, words, last, host) if command else []


def _top_level_candidates(last: str) -> list[str]:
    if last.startswith("-"):
        return [*(f"--{flag.name}" for flag in commands.GLOBAL_FLAGS), "--help"]
    return sorted([*commands.TOP_LEVEL, *commands.GROUPS])


def _flag_awaiting_value(command: Command, words: list[str]) -> Flag | None:
    """Return the flag that ends `words` if it still needs a value."""
    if not words or not words[-1].startswith("-") or "=" in words[-1]:
        return None
    for flag in command.flags:
        if words[-1] in (f"--{flag.name}", f"-{flag.short}" if flag.short else ""):
            return None if flag.kind.is_bool else flag
    return None


def _command_candidates(command: Command, words: list[str], last: str, host: str) -> list[str]:
    flag = _flag_awaiting_value(command, words)
    if flag is not None:
        return list(flag.kind.choices) or (_network_names(host) if flag.name in _NETWORK_FLAGS else [])
    if last.startswith("-"):
        return [*sorted(f"--{flag.name}" for flag in command.flags if not flag.unsupported), "--help"]
    if not isinstance(command.completes, str):
        return list(command.completes)
    try:
        return _object_names(command, host)
    except CommandError:
        return []  # an error message would garble the command line


def _connect(host: str) -> Client:
    client = Client(host)
    if is_ssh(host):
        tunnel_to(parse_address(client.host), prompts=False)  # a prompt would garble the command line
    return client


def _network_names(host: str) -> list[str]:
    try:
        return sorted(str(item.get("Name", "")) for item in _connect(host).get("/networks"))
    except CommandError:
        return []  # an error message would garble the command line


def _object_names(command: Command, host: str) -> list[str]:
    if command.completes == "service":
        names = sorted(str(item["Spec"].get("Name", "")) for item in _connect(host).get("/services"))
        return [f"{name}=" for name in names] if command.name == "scale" else names
    if command.completes == "node":
        nodes = _connect(host).get("/nodes")
        hostnames = [str((item.get("Description") or {}).get("Hostname", "")) for item in nodes]
        shared = [
            item["ID"] for item, name in zip(nodes, hostnames, strict=True) if hostnames.count(name) > 1
        ]
        names = [*sorted(set(hostnames)), *sorted(shared)]
        return ["self", *names] if command.name in ("ps", "inspect") else names
    if command.completes in ("secret", "config"):
        return [item["Spec"]["Name"] for item in _connect(host).get(f"/{command.completes}s")]
    if command.completes == "stack":
        labels = (item["Spec"].get("Labels") or {} for item in _connect(host).get("/services"))
        return sorted({label.get("com.docker.stack.namespace", "") for label in labels} - {""})
    if command.completes == "volume":
        return sorted({item["name"] for item in _connect(host).get("/swarmpy/v1/volumes")["volumes"]})
    if command.completes == "network":
        return _network_names(host)
    return []
