"""Prints what the memory guard reads in a node, to explain a failure. Sizes are in MiB."""

import time
from pathlib import Path

from swarmpy.features.memory.adapter import KernelMemory
from swarmpy.features.memory.plan import pressure


def main() -> None:
    host = KernelMemory()
    while True:
        reading = host.read(time.time())
        uses = host.uses({path.name: 0 for path in Path("/sys/fs/cgroup/docker").glob("?" * 64)})
        print(
            f"{reading.at:.2f} available={reading.available >> 20} faults={reading.major_faults}",
            f"reread={reading.reread >> 20}",
            *(f"{key[:6]}={use >> 20}" for key, use in uses.items()),
            flush=True,
        )
        time.sleep(3 * pressure.interval(reading))


if __name__ == "__main__":
    main()
