"""Tells how many bytes of a topic's segments are on the drive. The file system knows, whichever way a broker writes."""

import fcntl
import struct
import subprocess
from pathlib import Path

# From linux/fiemap.h.
FS_IOC_FIEMAP = 0xC020660B
HEADER = struct.Struct("=QQIII4x")  # Start, length, flags, mapped extents, and room for extents.
EXTENT = struct.Struct("=QQQ16xI12x")  # Offset in the file, offset on the drive, length, and flags.
EXTENT_DELALLOC = 0x4
EXTENT_UNWRITTEN = 0x800
EXTENTS_MAX = 512


def of_file(path: Path) -> int:
    """Leaves out bytes that are only in the page cache, and space that is only allocated."""
    stored = start = 0
    with path.open("rb") as file:
        while True:
            buffer = bytearray(HEADER.pack(start, 1 << 62, 0, 0, EXTENTS_MAX)) + bytes(EXTENTS_MAX * EXTENT.size)
            fcntl.ioctl(file, FS_IOC_FIEMAP, buffer)
            count = HEADER.unpack_from(buffer)[3]
            for offset, _, length, flags in EXTENT.iter_unpack(buffer[HEADER.size : HEADER.size + count * EXTENT.size]):
                stored += 0 if flags & (EXTENT_DELALLOC | EXTENT_UNWRITTEN) else length
                start = offset + length
            if count < EXTENTS_MAX:
                return stored


def of_topic(data: Path, topic: str) -> int:
    return sum(map(of_file, data.glob(f"{topic}-*/*.log")))


def write_back(folder: Path) -> None:
    """Returns when the drive has all that the page cache holds for this file system."""
    subprocess.run(["sync", "--file-system", folder], check=True)
