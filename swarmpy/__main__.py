"""Entry point of `python -m swarmpy` and the `swarmpy` command."""

from __future__ import annotations

import sys


def main() -> int:
    """Run the CLI and return its exit status. Ctrl-C during imports exits without a traceback."""
    try:
        from swarmpy.cli.main import main as run
    except KeyboardInterrupt:
        return 130
    return run()


if __name__ == "__main__":
    sys.exit(main())
