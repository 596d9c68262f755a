"""Docker-compatible flag parser.

Accepts `--name value`, `--name=value`, `-nvalue`, `-n value`, combined boolean flags (`-dq`), explicit
booleans (`--detach=false`), `--` to end flags, and flags after arguments unless the command sets
`options_first`. Error messages match Docker's.

argparse cannot express this syntax: it rejects values that start with a dash (`--args "-v"`, `--oom-score-adj
-5`), has no `--flag=false`, and does not accept flags between arguments.
"""

from swarmpy.cli.parser.definitions import SYNONYMS, ArgumentCountError, Command, Flag, FlagError, ParsedArgs
from swarmpy.cli.parser.suggestions import suggest
from swarmpy.model.text import without_passwords


def parse(command: Command, argv: list[str], parsed: ParsedArgs) -> ParsedArgs:
    """Parse the arguments after the command name into `parsed`. Raises FlagError or ArgumentCountError.

    `--help` anywhere among the flags sets the value "help" and stops parsing.
    """
    for flag in command.flags:
        if flag.kind.many:
            parsed.values[flag.name] = []
    if command.raw:
        parsed.args = argv
        return parsed
    long = {SYNONYMS[flag.name]: flag for flag in command.flags if flag.name in SYNONYMS}
    long |= {flag.name: flag for flag in command.flags}
    short = {flag.short: flag for flag in command.flags if flag.short}
    rest = list(reversed(argv))
    while rest:
        arg = rest.pop()
        if arg == "--":
            parsed.args.extend(reversed(rest))
            break
        if arg.startswith("--"):
            _parse_long(arg, rest, long, parsed)
        elif arg.startswith("-") and arg != "-":
            _parse_short(arg, rest, short, long, parsed)
        else:
            parsed.args.append(arg)
            if command.options_first:
                parsed.args.extend(reversed(rest))
                break
        if "help" in parsed.values:
            return parsed
    _check_arg_count(command, parsed)
    return parsed


def _parse_long(arg: str, rest: list[str], long: dict[str, Flag], parsed: ParsedArgs) -> None:
    name, equals, value = arg[2:].partition("=")
    flag = long.get(name)
    if flag is None:
        if name == "help":
            parsed.values["help"] = True
            return
        if not name or name.startswith("-"):
            raise FlagError(f"bad flag syntax: {arg}")
        raise FlagError(f"unknown flag: --{name}{_suggest_flag(name, long)}")
    if equals:
        _set_value(flag, value, parsed)
    elif flag.kind.is_bool:
        _set_value(flag, "true", parsed)
    elif rest:
        _set_value(flag, rest.pop(), parsed)
    else:
        raise FlagError(f"flag needs an argument: --{name}")


def _parse_short(
    arg: str, rest: list[str], short: dict[str, Flag], long: dict[str, Flag], parsed: ParsedArgs
) -> None:
    letters = arg[1:]
    while letters:
        letter = letters[0]
        letters = letters[1:]
        flag = short.get(letter)
        if flag is None:
            if letter == "h":
                parsed.values["help"] = True
                return
            name = arg[1:].partition("=")[0]
            hint = _suggest_flag(name, long) if name in long else ""  # a long flag with one dash
            raise FlagError(f"unknown shorthand flag: {letter!r} in -{letter}{letters}{hint}")
        if letters.startswith("="):
            _set_value(flag, letters[1:], parsed)
            return
        if flag.kind.is_bool:
            _set_value(flag, "true", parsed)
            continue
        if letters:
            _set_value(flag, letters, parsed)
        elif rest:
            _set_value(flag, rest.pop(), parsed)
        else:
            raise FlagError(f"flag needs an argument: {letter!r} in {arg}")
        return


def _suggest_flag(name: str, long: dict[str, Flag]) -> str:
    return suggest(name, ["--help", *(f"--{key}" for key, flag in long.items() if not flag.unsupported)])


def _set_value(flag: Flag, text: str, parsed: ParsedArgs) -> None:
    if flag.unsupported:
        raise FlagError(f"--{flag.name} is not supported by this version of swarmpy: {flag.unsupported}")
    try:
        value = flag.kind.parse(text)
    except ValueError as error:
        shown = without_passwords(text)
        raise FlagError(f'invalid argument "{shown}" for "{flag.display_name}" flag: {error}') from None
    if flag.kind.many:
        parsed.values[flag.name].extend(value if isinstance(value, list) else [value])
    else:
        parsed.values[flag.name] = value
    parsed.given.add(flag.name)


def _check_arg_count(command: Command, parsed: ParsedArgs) -> None:
    min_args, max_args = command.arg_count
    given = len(parsed.args)
    if min_args <= given and (max_args < 0 or given <= max_args):
        return
    name = f"'{parsed.path}'"
    if max_args == 0:
        raise ArgumentCountError(f"{name} accepts no arguments")
    if min_args == max_args:
        raise ArgumentCountError(f"{name} requires {min_args} argument{'s' if min_args > 1 else ''}")
    if max_args < 0:
        raise ArgumentCountError(f"{name} requires at least {min_args} argument{'s' if min_args > 1 else ''}")
    raise ArgumentCountError(f"{name} requires at least {min_args} and at most {max_args} arguments")
