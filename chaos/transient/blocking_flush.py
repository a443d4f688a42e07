"""blocking_flush.py IMAGE MOUNT_POINT: shows IMAGE as MOUNT_POINT/image. Each fsync takes the seconds in the file IMAGE.delay.

A loop device turns its flushes into those fsyncs, and does no other I/O meanwhile.
Unlike dm-delay, this needs no kernel module beyond FUSE.
"""

import os
import stat
import sys
import time
from pathlib import Path

from fusepy import FUSE, Operations  # type: ignore[import-not-found]


class BlockingFlush(Operations):  # type: ignore[misc]
    def __init__(self, image: str) -> None:
        self.file, self.delay = os.open(image, os.O_RDWR), Path(f"{image}.delay")

    def getattr(self, path: str, _handle: int | None = None) -> dict[str, int]:
        return {"st_mode": (stat.S_IFDIR if path == "/" else stat.S_IFREG) | 0o700, "st_size": os.fstat(self.file).st_size}

    def read(self, _path: str, size: int, offset: int, _handle: int) -> bytes:
        return os.pread(self.file, size, offset)

    def write(self, _path: str, data: bytes, offset: int, _handle: int) -> int:
        return os.pwrite(self.file, data, offset)

    def fsync(self, _path: str, _only_data: int, _handle: int) -> None:
        time.sleep(float(self.delay.read_text() or 0))


if __name__ == "__main__":
    FUSE(BlockingFlush(sys.argv[1]), sys.argv[2], big_writes=True, direct_io=True)
