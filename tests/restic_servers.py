"""Real servers for restic repositories: OpenSSH for SFTP, and SeaweedFS for S3."""

import getpass
import json
import socket
import subprocess
import sys
import time
from contextlib import ExitStack, contextmanager
from pathlib import Path

from swarmpy.model.objects import Repository

TOOLS = Path(sys.prefix) / "restic" / "bin"
"""Where tools/setup.sh installs SeaweedFS and a recent restic and rclone."""
PASSWORD = "correct-horse-battery"
S3_ENV = {"AWS_ACCESS_KEY_ID": "test-access-key", "AWS_SECRET_ACCESS_KEY": "test-secret-key"}


def free_ports(address, count):
    with ExitStack() as stack:
        sockets = [stack.enter_context(socket.create_server((address, 0))) for _ in range(count)]
        return [one.getsockname()[1] for one in sockets]


@contextmanager
def serving(command, directory, address, port):
    log = directory / "server.log"
    with (
        log.open("wb") as output,
        subprocess.Popen(command, stdout=output, stderr=output, cwd=directory) as server,
    ):
        try:
            while True:
                assert server.poll() is None, log.read_text()
                with socket.socket() as probe:
                    if probe.connect_ex((address, port)) == 0:
                        break
                time.sleep(0.05)
            yield
        finally:
            server.kill()


def make_key(path):
    subprocess.run(["ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-f", path], check=True)
    return path.read_text(), path.with_suffix(".pub").read_text()


def path_repository(directory):
    return Repository(location=str(directory / "repository"), password=PASSWORD)


@contextmanager
def sftp_server(directory, address="127.0.0.1"):
    """Yield a repository, not yet created, whose files are in `directory`/repository."""
    (port,) = free_ports(address, 1)
    (_, host_key), (key, _) = make_key(directory / "host"), make_key(directory / "user")
    Path("/run/sshd").mkdir(mode=0o755, exist_ok=True)
    settings = (
        f"ListenAddress={address}:{port}", f"HostKey={directory}/host", f"AuthorizedKeysFile={directory}/user.pub",
        "StrictModes=no", "PidFile=none", "UsePAM=no", "PasswordAuthentication=no", "Subsystem=sftp internal-sftp",
    )  # fmt: skip
    command = ["/usr/sbin/sshd", "-D", "-e", "-f", "/dev/null", *(f"-o{item}" for item in settings)]
    with serving(command, directory, address, port):
        yield Repository(
            location=f"sftp://{getpass.getuser()}@{address}:{port}/{directory}/repository",
            password=PASSWORD,
            ssh_key=key,
            known_hosts=f"[{address}]:{port} {host_key}",
        )


@contextmanager
def s3_server(directory, address="127.0.0.1"):
    """Yield a repository, not yet created, on a server that checks signatures."""
    access, secret = S3_ENV.values()
    identity = {
        "name": "test",
        "credentials": [{"accessKey": access, "secretKey": secret}],
        "actions": ["Admin"],
    }
    (directory / "s3.json").write_text(json.dumps({"identities": [identity]}))
    names = [f"{part}.port{kind}" for part in ("s3", "master", "volume", "filer") for kind in ("", ".grpc")]
    ports = free_ports(address, len(names))
    command = [
        TOOLS / "weed", f"-logdir={directory}", "server", "-s3", f"-dir={directory}", f"-ip={address}", f"-ip.bind={address}", "-s3.config=s3.json",
        "-master.volumeSizeLimitMB=64", "-volume.max=100", "-master.telemetry=false", "-s3.port.iceberg=0",
        *(f"-{name}={port}" for name, port in zip(names, ports, strict=True)),
    ]  # fmt: skip
    with ExitStack() as stack:
        stack.callback(_remove_sockets, ports)
        stack.enter_context(serving(command, directory, address, ports[0]))
        yield Repository(location=f"s3:http://{address}:{ports[0]}/backups", password=PASSWORD, env=S3_ENV)


def _remove_sockets(ports):
    """SeaweedFS creates a Unix socket in /tmp for most of its ports, and leaves it there."""
    for port in ports:
        for path in Path("/tmp").glob(f"seaweedfs-*-{port}.sock"):
            path.unlink()
