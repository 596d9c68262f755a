"""Reads the unlock key from a command's output."""

import re


def printed_key(output: str) -> str:
    return str(re.findall(r"SWMKEY-1-\S+", output)[0])
