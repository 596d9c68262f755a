"""`python -m swarmpy.standin STATE_DIR`: the released entry point and process name of dns_standby.py."""

import sys
from pathlib import Path

from swarmpy.dns_standby import main

if __name__ == "__main__":
    sys.exit(main(Path(sys.argv[1])))
