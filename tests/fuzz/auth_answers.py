"""Runs the parser of a forward-authentication service's answer, in HAProxy's own Lua."""

import shutil
import subprocess
from pathlib import Path

from swarmpy.features.routes.adapter.proxy import forward_auth
from swarmpy.model import haproxy

MAX_RESPONSE = 200
_CONFIG = f"""
global
 lua-load {Path(__file__).with_suffix(".lua")}
frontend unused
 timeout client 1s
 bind abns@unused
"""


def outcome_of(answer: bytes) -> dict[str, list[list[bytes]]]:
    """Return the fields of each line that auth_answers.lua prints, by the line's first word."""
    program = shutil.which("haproxy", path=haproxy.SEARCH_PATH)
    assert program, "this target needs HAProxy: run 'make setup'"
    env = {
        "ANSWER": answer.hex(),
        "AUTH_MAX_RESPONSE": str(MAX_RESPONSE),
        "SCRIPT": str(Path(forward_auth.__file__).with_name(forward_auth.SCRIPT_FILE)),
    }
    command = [program, "-c", "-f", "/dev/stdin"]
    done = subprocess.run(
        command, input=_CONFIG, env=env, capture_output=True, text=True, timeout=60, check=False
    )
    assert done.returncode == 0, done.stderr
    found: dict[str, list[list[bytes]]] = {}
    for line in done.stdout.splitlines():
        word, *fields = line.split(" ")
        if word.islower():  # HAProxy adds a sentence
            found.setdefault(word, []).append(list(map(bytes.fromhex, fields)))
    return found
