"""The output of one build, of which the cluster state keeps the end."""

import re
import zlib
from itertools import groupby

from swarmpy.plan.access.masking import Mask

MAX_LENGTH = 100_000
"""The characters that are kept."""
_CUT = f"Only the last {MAX_LENGTH:,} characters of this log are kept\n"
_COLOR = re.compile(r"\x1b\[[0-9;]*m")


class BuildLog:
    """Collects text. Viewers and receivers of notifications read it, so secrets are masked."""

    def __init__(self, mask: Mask) -> None:
        self._mask = mask
        self._text = ""
        self._own_lines: set[str] = set()
        self._is_cut = False

    def write(self, text: str) -> None:
        """Append output, which need not end a line."""
        self._text += text
        if len(self._text) > 2 * MAX_LENGTH:
            self._text = self._text[-MAX_LENGTH:].partition("\n")[2]
            self._is_cut = True

    def say(self, line: str) -> None:
        """Append one of swarmpy's own messages."""
        self._own_lines.update(f"{line}\n".splitlines(keepends=True))
        self.write(f"{line}\n" if self._text.endswith("\n") or not self._text else f"\n{line}\n")

    def mask(self, text: str) -> str:
        """Return one of swarmpy's own messages without secrets and colours."""
        return self._mask.apply_to_message(_COLOR.sub("", text))

    def encode(self) -> bytes:
        """Return the value of `Build.log`: whole lines, so that no secret is cut in two."""
        lines = "".join(self._text.rpartition("\n")[:2]).splitlines(keepends=True)
        text = ""
        for is_own, group in groupby(lines, self._own_lines.__contains__):
            mask = self._mask.apply_to_message if is_own else self._mask.apply
            text += mask(_COLOR.sub("", "".join(group)))
        if self._is_cut or len(text) > MAX_LENGTH:
            text = _CUT + text[len(_CUT) - MAX_LENGTH :]
        return zlib.compress(text.encode(errors="replace"))
