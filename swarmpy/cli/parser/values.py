"""Parsers for scalar flag values: numbers, durations, sizes, booleans, labels, variables, addresses.

Each parser returns the value for the API's JSON, or raises ValueError with the docker CLI's message.
Durations are in nanoseconds, CPUs in nano-CPUs and memory in bytes.
"""

import os
import re
lazy import csv
lazy import shlex

from swarmpy.cli.parser.definitions import FlagType
from swarmpy.model.syntax.durations import parse_duration
from swarmpy.model.syntax.grammar import parse_ip_address, parse_nano_cpus, parse_size

_FLOAT = re.compile(r"[+-]?(?:[0-9]+(?:\.[0-9]*)?|\.[0-9]+)(?:[eE][+-]?[0-9]+)?")
_MAX_DIGITS = 1000
"""Maximum digits in a number, including leading zeros. Longer input is slow to convert."""
_INT64 = 2**63
_TRUE = frozenset(("1", "t", "T", "TRUE", "true", "True"))
_FALSE = frozenset(("0", "f", "F", "FALSE", "false", "False"))
_DOMAIN = re.compile(
    r"[a-zA-Z0-9_](?:[a-zA-Z0-9_-]*[a-zA-Z0-9_])?(?:\.[a-zA-Z0-9_](?:[a-zA-Z0-9_-]*[a-zA-Z0-9_])?)*\.?\Z"
)


def parse_string(text: str) -> str:
    """Return `text` unchanged."""
    return text


def parse_bool(text: str) -> bool:
    """Parse a boolean like Go's strconv.ParseBool."""
    if text in _TRUE:
        return True
    if text in _FALSE:
        return False
    raise ValueError(f'strconv.ParseBool: parsing "{text}": invalid syntax')


def _parse_bounded_int(text: str, function: str, low: int, high: int) -> int:
    try:
        if text != text.strip() or text.startswith("_") or not text.isascii() or len(text) > _MAX_DIGITS:
            raise ValueError(text)
        octal = re.fullmatch(r"([+-]?)0([0-7]+)", text)
        number = int(octal[1] + octal[2], 8) if octal else int(text, 0)
    except ValueError:
        raise ValueError(f'strconv.{function}: parsing "{text}": invalid syntax') from None
    if not low <= number <= high:
        raise ValueError(f'strconv.{function}: parsing "{text}": value out of range')
    return number


def parse_decimal(text: str) -> int:
    """Parse a signed 64-bit decimal integer."""
    if not re.fullmatch(r"[+-]?[0-9]{1,1000}", text):
        raise ValueError(f'strconv.ParseInt: parsing "{text}": invalid syntax')
    if not -_INT64 <= int(text) < _INT64:
        raise ValueError(f'strconv.ParseInt: parsing "{text}": value out of range')
    return int(text)


def parse_uint(text: str) -> int:
    """Parse an unsigned 64-bit integer."""
    if text[:1] in ("-", "+"):
        raise ValueError(f'strconv.ParseUint: parsing "{text}": invalid syntax')
    return _parse_bounded_int(text, "ParseUint", 0, 2**64 - 1)


def parse_uint32(text: str) -> int:
    """Parse an unsigned 32-bit integer."""
    number = parse_uint(text)
    if number >= 2**32:
        raise ValueError(f'strconv.ParseUint: parsing "{text}": value out of range')
    return number


def parse_int(text: str) -> int:
    """Parse a signed 64-bit integer."""
    return _parse_bounded_int(text, "ParseInt", -(2**63), 2**63 - 1)


def parse_float(text: str) -> float:
    """Parse a finite floating-point number."""
    if not _FLOAT.fullmatch(text):
        raise ValueError(f'strconv.ParseFloat: parsing "{text}": invalid syntax')
    number = float(text)
    if abs(number) == float("inf"):
        raise ValueError(f'strconv.ParseFloat: parsing "{text}": value out of range')
    return number


def parse_positive_duration(text: str) -> int:
    """Parse a non-negative duration."""
    value = parse_duration(text)
    if value < 0:
        raise ValueError("duration cannot be negative")
    return value


def parse_swap_size(text: str) -> int:
    """Parse a size in bytes, or -1 for unlimited."""
    return -1 if text == "-1" else parse_size(text)


def parse_label(text: str) -> str:
    """Validate a `KEY` or `KEY=VALUE` label."""
    if not text.partition("=")[0].strip():
        raise ValueError(f"invalid label '{text}': empty name")
    return text.lstrip()


def parse_env(text: str) -> str:
    """Parse `KEY=VALUE`, or a bare `KEY`, which takes its value from this process's environment."""
    key, equals, _ = text.partition("=")
    if not key:
        raise ValueError(f"invalid environment variable: {text}")
    if not equals and key in os.environ:
        return f"{key}={os.environ[key]}"
    return text


def parse_dns_search(text: str) -> str:
    """Validate a DNS search domain; "." means none."""
    domain = text.strip()
    if domain == ".":
        return domain
    if not domain or len(domain) > 255 or not _DOMAIN.match(domain):
        raise ValueError(f"{text} is not a valid domain")
    return domain


def parse_extra_host(text: str) -> str:
    """Convert `NAME:IP` or `NAME=IP` to the API's `IP NAME` form."""
    match = re.match(r"([^:=]+)[:=](.+)\Z", text)
    if match is None:
        raise ValueError(f'bad format for add-host: "{text}"')
    address = match[2]
    if address.startswith("[") and address.endswith("]"):
        address = address[1:-1]
    if address != "host-gateway":
        try:
            address = parse_ip_address(address)
        except ValueError:
            raise ValueError(f'invalid IP address in add-host: "{match[2]}"') from None
    return f"{address} {match[1]}"


def parse_command(text: str) -> list[str]:
    """Split a command line using shell quoting rules."""
    try:
        return shlex.split(text)
    except ValueError:
        raise ValueError("EOF found when expecting closing quote") from None


def parse_filter(text: str) -> tuple[str, str]:
    """Parse a `KEY=VALUE` filter."""
    key, equals, value = text.partition("=")
    if not equals:
        raise ValueError("bad format of filter (expected name=value)")
    return key.strip().lower(), value.strip()


def parse_csv(text: str) -> list[str]:
    """Split comma-separated values. Commas inside quotes are kept."""
    try:
        return next(csv.reader([text]), [])
    except csv.Error as error:
        raise ValueError(f"cannot parse comma-separated values: {error}") from None


def parse_key_values(entries: list[str]) -> dict[str, str]:
    """Convert `KEY=VALUE` strings to a dict. The last value for a key wins."""
    result: dict[str, str] = {}
    for text in entries:
        key, _, value = text.partition("=")
        result[key] = value
    return result


BOOL = FlagType("", parse_bool, is_bool=True)
STRING = FlagType("string", parse_string)
LIST = FlagType("list", parse_string, many=True)
UINT = FlagType("uint", parse_uint)
UINT32 = FlagType("uint32", parse_uint32)
INT = FlagType("int", parse_int)
FLOAT = FlagType("float", parse_float)
DURATION = FlagType("duration", parse_duration)
POSITIVE_DURATION = FlagType("duration", parse_positive_duration)
BYTES = FlagType("bytes", parse_size)
SWAP = FlagType("bytes", parse_swap_size)
DECIMAL = FlagType("decimal", parse_nano_cpus)
LABELS = FlagType("list", parse_label, many=True)
ENV_VARS = FlagType("list", parse_env, many=True)
ADDRESSES = FlagType("list", parse_ip_address, many=True)
DOMAINS = FlagType("list", parse_dns_search, many=True)
HOSTS = FlagType("list", parse_extra_host, many=True)
COMMAND = FlagType("command", parse_command)
FILTER = FlagType("filter", parse_filter, many=True)
MAP = FlagType("map", parse_string, many=True)
STRINGS = FlagType("strings", parse_csv, many=True)
ENDPOINT_MODE = FlagType("string", str.lower, choices=("vip", "dnsrr"))


def choice(*choices: str) -> FlagType:
    """Return a string type that completes to `choices`. The value is not validated here."""
    return FlagType("string", parse_string, choices=choices)
