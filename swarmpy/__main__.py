"""Entry point of `python -m swarmpy` and the `swarmpy` command."""

import gc
import sys


def main() -> int:
    """Run the CLI and return its exit status. Ctrl-C during imports exits without a traceback."""
    try:
        from swarmpy.cli.main import main as run
    except KeyboardInterrupt:
        return 130
    status = run()
    gc.freeze()  # the interpreter's final collections would take a tenth of a short command's time
    return status


if __name__ == "__main__":
    sys.exit(main())
