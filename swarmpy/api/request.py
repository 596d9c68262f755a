"""Strict request parsing: JSON bodies, query parameters and registry credentials."""

import base64
import binascii
import json
import math
from typing import Any

import msgspec
from aiohttp import web

from swarmpy.api.errors import HttpError
from swarmpy.model import decoding

MAX_BODY_BYTES = 2 * 1024 * 1024
MAX_AUTH_BYTES = 64 * 1024
MAX_DEPTH = 100
"""Maximum JSON nesting depth, because consumers recurse. Docker's deepest spec needs 10."""
AUTH_HEADER = "X-Registry-Auth"

_TRUE = frozenset({"1", "t", "T", "TRUE", "true", "True"})
_FALSE = frozenset({"0", "f", "F", "FALSE", "false", "False"})
_UINT64_MAX = 2**64 - 1
_INT64_MIN = -(2**63)


async def read_object(request: web.Request) -> dict[str, Any]:
    """Read the request body as a JSON object. As in Docker, an empty body is an empty object."""
    data = await request.read()
    content_type = request.headers.get("Content-Type", "")
    if not data and not content_type:
        return {}
    mime = content_type.split(";", 1)[0].strip().lower()
    if mime != "application/json":
        raise HttpError(400, f"unsupported Content-Type header ({content_type}): must be 'application/json'")
    if not data:
        return {}
    return parse_object(data)


async def read_required_object(request: web.Request) -> dict[str, Any]:
    """Like `read_object`, for a request that cannot succeed with an empty body."""
    await read_required(request)
    return await read_object(request)


async def read_required(request: web.Request) -> bytes:
    """Read the request body. Raises HttpError 400 if it is empty."""
    data = await request.read()
    if not data or data.isspace():
        raise HttpError(400, "the request body is empty: send a JSON object")
    return data


async def read_large_object(request: web.Request, limit: int) -> dict[str, Any]:
    """Read a JSON object of up to `limit` bytes, for requests that may exceed MAX_BODY_BYTES."""
    data = bytearray()
    async for chunk in request.content.iter_any():
        data += chunk
        if len(data) > limit:
            raise HttpError(413, f"request body too large: the limit is {limit >> 20} MiB")
    return parse_object(bytes(data) or b"{}")


def parse_object(data: bytes) -> dict[str, Any]:
    """Decode a JSON object, rejecting NaN, numbers beyond 64 bits, invalid Unicode and excessive nesting."""
    try:
        value = json.loads(
            data.decode("utf-8-sig"),
            parse_constant=_reject_constant,
            parse_int=_parse_int,
            parse_float=_parse_float,
        )
    except (ValueError, UnicodeDecodeError) as error:
        raise HttpError(400, f"invalid JSON: {error}") from None
    except RecursionError:
        raise _too_deep_error() from None
    if value is None:
        return {}
    if not isinstance(value, dict):
        raise HttpError(400, "invalid JSON: the body must be an object")
    _check_depth(value)
    try:
        json.dumps(value, ensure_ascii=False).encode()
    except UnicodeEncodeError:
        raise HttpError(400, "invalid JSON: a string contains an unpaired surrogate") from None
    return value


def _reject_constant(name: str) -> Any:
    raise ValueError(f"{name} is not a JSON value")


def _parse_int(text: str) -> int:
    number = int(text) if len(text) <= 20 else _UINT64_MAX + 1
    if not _INT64_MIN <= number <= _UINT64_MAX:
        raise ValueError(f"the number {text[:24]} does not fit in 64 bits")
    return number


def _parse_float(text: str) -> float:
    number = float(text)
    if not math.isfinite(number):
        raise ValueError(f"the number {text[:24]} is too large")
    return number


def _check_depth(value: Any) -> None:
    """Check the nesting depth against MAX_DEPTH, without recursion."""
    level = [value]
    for _ in range(MAX_DEPTH + 1):
        inner: list[Any] = []
        for item in level:
            if isinstance(item, dict):
                inner.extend(item.values())
            elif isinstance(item, list):
                inner.extend(item)
        if not inner:
            return
        level = inner
    raise _too_deep_error()


def _too_deep_error() -> HttpError:
    return HttpError(400, f"invalid JSON: nested too deeply (at most {MAX_DEPTH} levels)")


def convert[T](kind: type[T], raw: dict[str, Any]) -> T:
    """Convert a decoded object to `kind`. Raises HttpError 400 with the path of the invalid field."""
    try:
        return decoding.convert({key: item for key, item in raw.items() if item is not None}, kind)
    except msgspec.ValidationError as error:
        raise HttpError(400, f"invalid JSON: {error}") from None


def version_index(request: web.Request, noun: str) -> int:
    """Parse the `version` parameter that updates require."""
    text = request.query.get("version", "")
    if not (text.isascii() and text.isdigit()):
        problem = "invalid syntax"
    elif len(text) > 20 or int(text) > _UINT64_MAX:
        problem = "value out of range"
    else:
        return int(text)
    quoted = json.dumps(text)
    raise HttpError(400, f"invalid {noun} version '{text}': strconv.ParseUint: parsing {quoted}: {problem}")


def strict_flag(request: web.Request, name: str) -> bool:
    """Parse a boolean parameter. Raises HttpError 400 for an invalid value."""
    text = request.query.get(name, "")
    if text in _TRUE:
        return True
    if text in _FALSE or text == "":
        return False
    raise HttpError(400, f"invalid value for {name}: {text}")


def loose_flag(request: web.Request, name: str) -> bool:
    """Parse a boolean parameter as Docker usually does: anything but "", 0, no, false and none is true."""
    return request.query.get(name, "").strip().lower() not in {"", "0", "no", "false", "none"}


def registry_auth(request: web.Request) -> str:
    """Return the validated X-Registry-Auth header, or "" if it is absent."""
    return validate_auth(request.headers.get(AUTH_HEADER, ""))


def validate_auth(text: str) -> str:
    """Check that `text` is empty or a base64url JSON object, and return it unchanged. Raises HttpError."""
    if not text:
        return ""
    error = HttpError(400, f"invalid {AUTH_HEADER} header: it must be base64url of a JSON object")
    if len(text) > MAX_AUTH_BYTES:
        raise error
    try:
        raw = base64.b64decode(text + "=" * (-len(text) % 4), altchars=b"-_")
        value = json.loads(raw)
    except binascii.Error, ValueError, RecursionError:
        raise error from None
    if not isinstance(value, dict):
        raise error
    return text
