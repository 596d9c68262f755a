"""Runs in a node, in an empty network namespace. Prints a table's label as the tables before it change.

User-mode Linux pads netlink replies to align their 64-bit values, so a table's bytes depend on what precedes it.
"""

from swarmpy.adapters.nftables import fingerprint, libnftables

if __name__ == "__main__":
    libnftables.run("table inet first\ntable inet watched { chain one { drop; }; chain two { drop; }; }\n")
    fingerprint.write("watched", (), "intact", "0")
    for length in range(1, 9):
        libnftables.run(f"add chain inet first {'x' * length}\n")
        print(fingerprint.read("watched", ()).label or "drifted")
