"""The archive that `docker context import` reads. It has a client certificate, as it cannot hold a token."""

import io
import json
import tarfile
from collections.abc import Mapping
from typing import BinaryIO

from swarmpy.client.tcp import SCHEME, Address


def write_context(file: BinaryIO, user: str, address: Address, tls: Mapping[str, str]) -> None:
    """Write the archive. `tls` is the field of that name in the API's reply."""
    meta = {
        "Name": user,
        "Metadata": {"Description": f"swarmpy user {user}"},
        "Endpoints": {"docker": {"Host": f"{SCHEME}{address}", "SkipTLSVerify": False}},
    }
    members = {
        "meta.json": json.dumps(meta),
        "tls/docker/ca.pem": tls["CA"],
        "tls/docker/cert.pem": tls["Certificate"],
        "tls/docker/key.pem": tls["Key"],
    }
    with tarfile.open(fileobj=file, mode="w|") as archive:
        for name, text in members.items():
            member, data = tarfile.TarInfo(name), text.encode()
            member.size = len(data)
            member.mode = 0o600
            archive.addfile(member, io.BytesIO(data))
