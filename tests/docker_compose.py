"""The real Compose that tests run projects with: conda-forge's latest, which `make test` installs in .venv.

$SWARMPY_COMPOSE names another program.
"""

import os
import sys
from pathlib import Path

PROGRAM = Path(os.environ.get("SWARMPY_COMPOSE") or Path(sys.prefix, "compose/bin/docker-compose"))


def missing() -> str:
    """Say what is needed, or return "" if the program is there."""
    if PROGRAM.exists():
        return ""
    return "needs Docker Compose (`make test` installs it from conda-forge if micromamba is there)"
