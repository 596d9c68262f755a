"""The frame format of journal and snapshot files, and torn-write detection.

A frame is a header (magic, length, sequence number, CRC-32C of the body, CRC-32C of the header) and an
encrypted body. Each body's CRC continues the previous one, and the sequence number and CRC chain are
authenticated data, so a lost, repeated or moved frame is detected like a flipped bit.

One frame is one append and one sync, so only the last frame can be torn. Frames are padded with 0xff to whole
sectors. The last frame counts as torn if the file ends inside it or one of its sectors reads as zeros, which
a written sector does only by coincidence. Any other damage may affect acknowledged data, so it is an error
and is never truncated away.
"""

import struct
from collections.abc import Iterator

import google_crc32c

from swarmpy.pki.encryption import Encryptor
from swarmpy.pki.errors import EncryptionError, LockedError, UnknownKeyError

_HEADER = struct.Struct("<4sIQI")
_CRC = struct.Struct("<I")
HEADER_SIZE = _HEADER.size + _CRC.size
MAGIC = b"SWF1"
_SECTOR = 512
_PADDING = b"\xff"


class CorruptError(ValueError):
    """A Raft log file is corrupt; the message is meant for the operator."""


def crc32c(data: bytes, start: int = 0) -> int:
    """Return the CRC-32C (Castagnoli) of `data`, continuing from `start`."""
    value: int = google_crc32c.extend(start, data)
    return value


class FrameWriter:
    """Builds the frames of one file in order."""

    def __init__(self, encryptor: Encryptor, context: bytes) -> None:
        self._encryptor = encryptor
        self._context = context
        self._number = 0
        self._chain = crc32c(context)

    def frame(self, payload: bytes) -> bytes:
        """Return the next frame, containing `payload`."""
        body = self._encryptor.encrypt(payload, _aad(self._context, self._number, self._chain))
        chain = crc32c(body, self._chain)
        header = _HEADER.pack(MAGIC, len(body), self._number, chain)
        self._number += 1
        self._chain = chain
        frame = header + _CRC.pack(crc32c(header)) + body
        return frame.ljust(_padded_size(len(frame)), _PADDING)


def read_frames(
    data: bytes, encryptor: Encryptor, context: bytes, *, file_name: str
) -> Iterator[tuple[int, bytes, int]]:
    """Yield (number, payload, end offset) for each complete frame, stopping at a torn last frame.

    Raise `CorruptError`, naming `file_name`, for any other damage.
    """
    position = 0
    number = 0
    chain = crc32c(context)
    while position < len(data):
        body = _read_body(data, position, number, file_name)
        if body is None:
            return
        end = position + _padded_size(HEADER_SIZE + len(body))
        stored_crc = _HEADER.unpack_from(data, position)[3]
        if crc32c(body, chain) != stored_crc:
            if end == len(data) and _has_zero_sector(data, position):
                return
            reason = "checksum mismatch"
            if number == 0:
                reason += ", or the file was renamed or belongs to another manager"
            raise CorruptError(_corruption_message(file_name, number, position, reason))
        try:
            payload = encryptor.decrypt(body, _aad(context, number, chain))
        except LockedError:
            raise
        except UnknownKeyError as error:  # the checksum matches, so the key is wrong
            raise CorruptError(
                f"cannot decrypt {file_name}: {error}; restore the data key file that belongs to this "
                "state directory, or remove this manager from the cluster and rejoin it as a new "
                "manager with an empty state directory"
            ) from error
        except EncryptionError as error:
            raise CorruptError(_corruption_message(file_name, number, position, str(error))) from error
        if data[position + HEADER_SIZE + len(body) : end].strip(_PADDING):
            if end == len(data) and _has_zero_sector(data, position):
                return
            raise CorruptError(_corruption_message(file_name, number, position, "invalid padding"))
        yield number, payload, end
        position = end
        number = number + 1
        chain = stored_crc


def _read_body(data: bytes, position: int, number: int, file_name: str) -> bytes | None:
    """Return the body of the frame at `position`, or None if it is a torn tail."""
    header = data[position : position + HEADER_SIZE]
    if len(header) < HEADER_SIZE:
        return None
    if not _is_header_valid(header):
        if _has_zero_sector(data, position) and not _has_frame_after(data, position + 1):
            return None
        raise CorruptError(_corruption_message(file_name, number, position, "invalid header"))
    _, length, stored_number, _ = _HEADER.unpack_from(header)
    if stored_number != number:
        raise CorruptError(
            _corruption_message(file_name, number, position, f"found frame {stored_number} instead")
        )
    start = position + HEADER_SIZE
    if position + _padded_size(HEADER_SIZE + length) > len(data):
        return None
    return data[start : start + length]


def _is_header_valid(header: bytes) -> bool:
    (crc,) = _CRC.unpack_from(header, _HEADER.size)
    return header[:4] == MAGIC and crc32c(header[: _HEADER.size]) == crc


def _has_frame_after(data: bytes, position: int) -> bool:
    """Return whether a frame starts at or after `position`, which proves that the earlier data was synced."""
    starts = range(_padded_size(position), len(data) - HEADER_SIZE + 1, _SECTOR)
    return any(_is_header_valid(data[start : start + HEADER_SIZE]) for start in starts)


def _has_zero_sector(data: bytes, start: int) -> bool:
    """Return whether any sector from `start` on is all zeros."""
    sectors = range(start, len(data), _SECTOR)
    return any(not any(data[at : at + _SECTOR]) for at in sectors)


def _padded_size(size: int) -> int:
    return -(-size // _SECTOR) * _SECTOR


def _aad(context: bytes, number: int, chain: int) -> bytes:
    return context + struct.pack("<QI", number, chain)


def _corruption_message(file_name: str, number: int, position: int, reason: str) -> str:
    return (
        f"{file_name} is corrupt at byte {position} (frame {number}): {reason}; remove this manager "
        "from the cluster and rejoin it as a new manager with an empty state directory"
    )
