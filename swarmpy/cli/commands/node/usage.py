"""The columns of `node ls` that show what each host uses."""

import math
from typing import Any

from swarmpy.cli.format.human import format_bytes
from swarmpy.client.api import ApiError, Client

USAGE_HEADERS = {
    "CPU": "CPU",
    "Memory": "MEMORY",
    "Disk": "DISK",
    "DiskFree": "DISK FREE",
    "Inodes": "INODES",
}


def _share(disk: dict[str, Any], unit: str) -> float:
    used = disk[f"used_{unit}"]
    free = disk[f"free_{unit}"]
    return 100 * used / (used + free) if used > 0 and free >= 0 else 0.0


def percent_used(disk: dict[str, Any], unit: str) -> str:
    """Return the share of a disk's "bytes" or "inodes" that is used, rounded up as `df` does."""
    return f"{math.ceil(_share(disk, unit))}%" if disk[f"used_{unit}"] or disk[f"free_{unit}"] else "-"


def usage_columns(client: Client) -> dict[str, dict[str, str]]:
    """Return the cells of `USAGE_HEADERS` by node ID. Docker has none."""
    try:
        nodes = client.get("/swarmpy/v1/system/usage")["nodes"]
    except ApiError:
        return {}
    return {node["id"]: _usage_cells(node) for node in nodes if node["usage"]}


def _usage_cells(node: dict[str, Any]) -> dict[str, str]:
    usage = node["usage"]
    memory = 100 * usage["memory_used_bytes"] / max(1, usage["memory_total_bytes"])
    cells = {"CPU": f"{usage['cpu_percent'] or 0:.0f}%", "Memory": f"{memory:.0f}%"}
    if disks := usage["disks"]:
        fullest = max(disks, key=lambda disk: _share(disk, "bytes"))
        cells["Disk"], cells["DiskFree"] = percent_used(fullest, "bytes"), format_bytes(fullest["free_bytes"])
        cells["Inodes"] = percent_used(max(disks, key=lambda disk: _share(disk, "inodes")), "inodes")
    return cells
