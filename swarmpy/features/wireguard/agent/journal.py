"""The file from which a node brings its tunnel up without the leader."""

import logging

import msgspec

from swarmpy.agent.journal import DIRECTORY, add_checksum, verify_checksum
from swarmpy.model import codec
from swarmpy.model.network.tunnels import TunnelConfig
from swarmpy.ports import Disk

logger = logging.getLogger(__name__)

TUNNEL_FILE = f"{DIRECTORY}/tunnel"


class SavedTunnel(msgspec.Struct, frozen=True, kw_only=True):
    """The content of the tunnel file: private keys, oldest first, and working endpoints by node ID."""

    config: TunnelConfig | None = None
    keys: tuple[str, ...] = ()
    endpoints: dict[str, str] = {}

    def __repr__(self) -> str:
        return "SavedTunnel()"


def load_tunnel(disk: Disk) -> SavedTunnel:
    """Load the tunnel file. A missing or damaged one reads as empty; the leader resends the configuration."""
    try:
        return codec.decode(SavedTunnel, verify_checksum(disk.read(TUNNEL_FILE)))
    except FileNotFoundError:
        return SavedTunnel()
    except (codec.CodecError, OSError) as error:
        logger.warning("cannot read the saved tunnel, waiting for the leader: error=%s", error)
        return SavedTunnel()


def save_tunnel(disk: Disk, saved: SavedTunnel) -> None:
    """Durably save the tunnel file. Raises OSError."""
    disk.mkdir(DIRECTORY)
    disk.replace(TUNNEL_FILE, add_checksum(codec.encode(saved)))


def remove_tunnel(disk: Disk) -> None:
    """Durably remove the tunnel file. Raises OSError."""
    if disk.exists(TUNNEL_FILE):
        disk.unlink(TUNNEL_FILE)
        disk.sync_dir(DIRECTORY)
