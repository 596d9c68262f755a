"""The Vagrant environment that all cases share."""

import os
from pathlib import Path

import pytest

from tests.vagrant.lab import VagrantLab


@pytest.fixture(scope="session")
def lab() -> VagrantLab:
    return VagrantLab(Path(os.environ["LAB_SCRATCH"]), Path(os.environ["LAB_BOX"]), os.environ["LAB_DRIVER"])
