"""Sends one UDP packet for the firewall tests, with a spoofed source address or as another user.

`send` simulates remote packets. `process` starts a subprocess, for tests where the socket owner matters.
"""

import os
import socket
import struct
import subprocess
import sys

NOBODY = 65534


def send(target: str, port: int, data: bytes, source: str = "") -> str:
    """Send from the thread's namespace. Return "sent" or the kernel's error."""
    family = socket.AF_INET6 if ":" in target else socket.AF_INET
    if source:  # containers may open raw sockets by default
        made = socket.socket(family, socket.SOCK_RAW, socket.IPPROTO_RAW)
        udp = struct.pack("!HHHH", 40000, port, 8 + len(data), 0) + data
        head = struct.pack("!BBHHHBBH", 0x45, 0, 20 + len(udp), 1, 0, 64, 17, 0)
        data = head + socket.inet_aton(source) + socket.inet_aton(target) + udp
    else:
        made = socket.socket(family, socket.SOCK_DGRAM)
        made.setsockopt(socket.IPPROTO_IP, 10, 0)  # IP_MTU_DISCOVER off: fragment large packets
    with made:
        try:
            made.sendto(data, (target, port))
        except OSError as error:
            return str(error.strerror)
    return "sent"


def process(space: str, target: str, port: int, data: bytes, *, user: int = NOBODY) -> str:
    """Like `send`, from a process of `user` in the namespace."""
    command = [sys.executable, "-m", "tests.contracts.spoofer", target, str(port), data.hex(), str(user)]
    done = subprocess.run(["ip", "netns", "exec", space.rpartition("/")[2], *command], capture_output=True, text=True, check=False)  # fmt: skip
    assert done.returncode == 0, done.stderr
    return done.stdout.strip()


def main(target: str, port: str, payload: str, user: str) -> None:
    if int(user):
        os.setgroups([])
        os.setresuid(int(user), int(user), int(user))
        assert os.geteuid() == int(user)
    print(send(target, int(port), bytes.fromhex(payload)))


if __name__ == "__main__":
    main(*sys.argv[1:])
