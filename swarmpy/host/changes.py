"""Changes to the host, which can be described (for --dry-run) or applied."""

import difflib
import os
import pwd
import shlex
import subprocess
import tempfile
from dataclasses import dataclass
from pathlib import Path

SYSTEM_PATH = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"


class InstallError(Exception):
    """The service cannot be installed or removed. The message gives the cause and the fix."""


@dataclass(frozen=True, slots=True)
class Write:
    """Replace a file atomically, keeping its mode and owner. A symbolic link is followed."""

    path: Path
    text: str
    before: str | None
    mode: int = 0o644
    """The mode that the file gets if it is new."""

    def __str__(self) -> str:
        return f"{'create' if self.before is None else 'update'} {self.path}"

    def diff(self) -> list[str]:
        """Return the changed lines."""
        lines = difflib.unified_diff(
            (self.before or "").splitlines(), self.text.splitlines(), lineterm="", n=0
        )
        return [line for line in list(lines)[2:] if not line.startswith("@@")]

    def apply(self) -> None:
        """Write the file. Raises OSError."""
        target = self.path.resolve()
        target.parent.mkdir(mode=0o755, parents=True, exist_ok=True)
        descriptor, temporary = tempfile.mkstemp(dir=target.parent, prefix=f".{target.name}.")
        try:
            with open(descriptor, "w", encoding="utf-8") as file:
                file.write(self.text)
                file.flush()
                old = target.stat() if target.exists() else None
                os.fchmod(descriptor, old.st_mode if old else self.mode)
                if old:
                    os.fchown(descriptor, old.st_uid, old.st_gid)
                os.fsync(descriptor)
            os.replace(temporary, target)
        finally:
            Path(temporary).unlink(missing_ok=True)


@dataclass(frozen=True, slots=True)
class Remove:
    """Remove a file, or a directory if it is empty."""

    path: Path

    def __str__(self) -> str:
        return f"remove {self.path}"

    def apply(self) -> None:
        """Remove the path. Raises OSError."""
        if not self.path.is_dir():
            self.path.unlink(missing_ok=True)
        elif not any(self.path.iterdir()):
            self.path.rmdir()


@dataclass(frozen=True, slots=True)
class Run:
    """Run a program, as `user` if one is named. The node works without an `optional` one."""

    command: tuple[str, ...]
    user: str = ""
    optional: bool = False

    def __str__(self) -> str:
        return f"run {shlex.join(self.command)}" + (f" (as {self.user})" if self.user else "")

    def apply(self) -> None:
        """Run the command. Raises InstallError or OSError."""
        done = run(self.command, self.user)
        if done.returncode:
            raise InstallError((done.stderr or done.stdout).strip() or f"exit status {done.returncode}")


Change = Write | Remove | Run


def run(command: tuple[str, ...], user: str = "") -> subprocess.CompletedProcess[str]:
    """Run a program with a clean environment. Root never writes into another user's home itself."""
    account = pwd.getpwnam(user) if user else pwd.getpwuid(os.geteuid())
    switch = account.pw_uid != os.geteuid()
    return subprocess.run(
        command,
        env={"PATH": SYSTEM_PATH, "HOME": account.pw_dir, "LC_ALL": "C"},
        user=account.pw_uid if switch else None,
        group=account.pw_gid if switch else None,
        extra_groups=[] if switch else None,
        cwd="/",
        stdin=subprocess.DEVNULL,
        capture_output=True,
        text=True,
        errors="replace",
        check=False,
    )
