"""The real apt and dpkg on a root directory of their own, with a repository of empty packages."""

import hashlib
import os
import shutil
import subprocess
from pathlib import Path

from tests.cli.ssh.server import write_script


class Packages:
    """The programs in `bin` touch only `root`."""

    def __init__(self, folder: Path) -> None:
        self.root, self.bin, self._repository = folder / "root", folder / "bin", folder / "repository"
        self.lists = self.root / "var/lib/apt/lists"
        self.status = self.root / "var/lib/dpkg/status"
        for name in ("etc/apt/apt.conf.d", "etc/apt/preferences.d", "var/cache/apt/archives", "var/log/apt"):
            (self.root / name).mkdir(parents=True)
        for directory in (self.lists, self.status.parent, self._repository):
            directory.mkdir(parents=True)
        self.status.touch()
        (self.root / "etc/apt/sources.list").write_text(f"deb [trusted=yes] copy:{self._repository} ./\n")
        (folder / "apt.conf").write_text(
            f'Dir "{self.root}"; Dir::State::status "{self.status}"; Dir::Bin::dpkg "{self.bin}/dpkg";\n'
            'APT::Sandbox::User "root";\n'
        )
        for name in ("apt-get", "apt-cache"):
            merge = f"cat $APT_CONFIG {folder}/apt.conf >{folder}/merged.conf || exit"
            write_script(
                self.bin / name, f'{merge}\nAPT_CONFIG={folder}/merged.conf exec {shutil.which(name)} "$@"'
            )
        write_script(
            self.bin / "dpkg", f'exec {shutil.which("dpkg")} --root={self.root} --log=/dev/null "$@"'
        )
        write_script(self.bin / "dpkg-query", f'exec {shutil.which("dpkg-query")} --root={self.root} "$@"')
        self.environment = {"PATH": f"{self.bin}:{os.environ['PATH']}"}

    def publish(self, name: str, version: str = "1", depends: str = "", files: tuple[str, ...] = ()) -> Path:
        """Add a package. Its files hold its version, and those in etc are configuration files."""
        tree = self._repository / f"{name}_{version}"
        control = f"Package: {name}\nVersion: {version}\nArchitecture: all\nMaintainer: x\nDescription: x\n"
        if depends:
            control += f"Depends: {depends}\n"
        conffiles = "".join(f"/{path}\n" for path in files if path.startswith("etc/"))
        content = dict.fromkeys(files, version) | {"DEBIAN/control": control, "DEBIAN/conffiles": conffiles}
        for path, text in content.items():
            (tree / path).parent.mkdir(parents=True, exist_ok=True)
            (tree / path).write_text(text)
        self.run(f"dpkg-deb -Znone --build {tree}")
        archive = Path(f"{tree}.deb")
        data = archive.read_bytes()
        with (self._repository / "Packages").open("a") as index:
            index.write(f"{control}Filename: ./{archive.name}\nSize: {len(data)}\n")
            index.write(f"SHA256: {hashlib.sha256(data).hexdigest()}\n\n")
        return archive

    def install(self, *archives: Path) -> None:
        self.run(f"dpkg --install {' '.join(map(str, archives))}")

    def installed(self) -> dict[str, str]:
        lines = self.run("dpkg-query -W -f '${Package} ${Version} ${db:Status-Status}\\n'").splitlines()
        return {name: version for name, version, status in map(str.split, lines) if status == "installed"}

    def run(self, script: str) -> str:
        return subprocess.check_output(["bash", "-c", script], env=self.environment, text=True)
