"""Shared fixtures of the PKI tests."""

import time

import pytest

from swarmpy.pki.ca import CertificateAuthority

NOW = (time.time_ns() // 10**9) * 10**9


class MemoryStore:
    """An in-memory `KeyStore`."""

    def __init__(self) -> None:
        self.files: dict[str, bytes] = {}
        self.folders: set[str] = set()

    def exists(self, path: str) -> bool:
        return path in self.files

    def read(self, path: str) -> bytes:
        try:
            return self.files[path]
        except KeyError:
            raise FileNotFoundError(path) from None

    def replace(self, path: str, data: bytes) -> None:
        assert path.rpartition("/")[0] in self.folders
        self.files[path] = data

    def mkdir(self, directory: str) -> None:
        self.folders.add(directory)


@pytest.fixture(scope="session")
def authority() -> CertificateAuthority:
    return CertificateAuthority.create(NOW)


@pytest.fixture
def store() -> MemoryStore:
    return MemoryStore()
