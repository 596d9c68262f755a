"""The files of /proc and /sys that the adapter reads, in a directory. Sizes are in MiB."""

from pathlib import Path


def write(root: Path, name: str, text: str) -> None:
    (root / name).parent.mkdir(parents=True, exist_ok=True)
    (root / name).write_text(text)


def set_node(root: Path, available: int, swap: int = 0) -> None:
    sizes = {"MemTotal": 2000, "MemAvailable": available, "SwapFree": swap}
    write(root, "proc/meminfo", "".join(f"{name}:  {size << 10} kB\n" for name, size in sizes.items()))
    write(root, "sys/fs/cgroup/cgroup.controllers", "memory\n")


def set_cgroup(root: Path, path: str, **sizes: int) -> Path:
    """Write a v2 cgroup's figures, and return the file that kills it."""
    text = "".join(f"{name} {size << 20}\n" for name, size in sizes.items())
    write(root, f"sys/fs/cgroup/{path}/memory.stat", text)
    switch = root / f"sys/fs/cgroup/{path}/cgroup.kill"
    switch.touch()
    return switch
