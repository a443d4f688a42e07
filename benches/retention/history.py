"""A synthetic backup history in the format of release 2485ba03. It has all headers, but no data."""

import json
import subprocess
import time
from collections.abc import Iterator

from machine import ENGINE, POSTGRES

INTERVAL_S = 5
DAY = 86_400 // INTERVAL_S
EPOCHS = 5
INDEXED = 256
# Each piece has 100 transactions in 64 KiB, and a log file has 16 MiB (WAL) or 1 GiB (binlog).
TRANSACTIONS, BYTES = 100, 1 << 16
FILE = 256 if POSTGRES else 16_384


def compress(content: bytes) -> bytes:
    return subprocess.run(["zstd", "-1"], input=content, capture_output=True, check=True, timeout=60).stdout


def encode(value: object) -> bytes:
    return json.dumps(value, separators=(",", ":")).encode()


def reign(epoch: int) -> str:
    return f"0000.{epoch + 1:010}"


def server(epoch: int) -> str:
    return f"3e11fa47-71ca-11e1-9e33-c80aa942956{epoch}"


class History:
    """It ends now, a day after its last daily base backup. `n` counts pieces across all epochs, from 1."""

    def __init__(self, name: str, days: int, version: str) -> None:
        self.name, self.days, self.version = name, days, version
        # The worst case: each epoch ends just before its next index.
        self.per_epoch = (days * DAY // EPOCHS - 1) | (INDEXED - 1)
        self.pieces = self.per_epoch * EPOCHS
        self.start = int(time.time()) - self.pieces * INTERVAL_S

    def time(self, n: int) -> str:
        return time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime(self.start + n * INTERVAL_S))

    def base(self, day: int) -> str:
        return self.time(day * DAY + 1).replace("-", "").replace(":", "") + "-00000000"

    def transaction(self, n: int) -> str:
        """The last one of a piece."""
        epoch, before = divmod(n - 1, self.per_epoch)
        if ENGINE == "mysql":
            return f"{server(epoch)}:{(before + 1) * TRANSACTIONS}"
        return str(n * TRANSACTIONS) if POSTGRES else f"0-{epoch + 1}-{n * TRANSACTIONS}"

    def position(self, n: int, with_ancestors: bool = True) -> dict[str, object]:
        ends = range(self.per_epoch, n, self.per_epoch)
        if POSTGRES:
            ancestors = [(timeline, end * BYTES) for timeline, end in enumerate(ends, 1) if with_ancestors]
            return {ENGINE: {"timeline": len(ends) + 1, "lsn": n * BYTES, "ancestors": ancestors}}
        return {ENGINE: ",".join(map(self.transaction, (*ends, n))).replace(":", ":1-")}

    def header(self, epoch: int, number: int) -> dict[str, object]:
        n, (file, offset) = epoch * self.per_epoch + number, divmod(number - 1, FILE)
        name = f"{epoch + 1:08X}{file:016X}" if POSTGRES else f"binlog.{file + 1:06}"
        complete, last = self.time(n), n * TRANSACTIONS
        return {
            "reign": reign(epoch),
            "number": number,
            "extents": [{"file": name, "offset": offset * BYTES, "bytes": BYTES}],
            "reaches": self.position(n, with_ancestors=False),
            "complete": complete,
            "stored": BYTES // 4,
            **({"ended": [(last - TRANSACTIONS + 1, last)]} if POSTGRES else {"last": (self.transaction(n), complete)}),
        }

    def epoch(self, epoch: int) -> Iterator[tuple[str, bytes]]:
        first, indexed = epoch * self.per_epoch + 1, self.per_epoch // INDEXED * INDEXED
        began = {"reign": reign(epoch), "position": self.position(first), "at": self.time(first), "member": "m1"}
        follows = {"follows": (reign(epoch - 1), self.per_epoch)} if epoch else {}
        yield f"epochs/{reign(epoch)}.json", encode(began | follows)
        for start in range(1, indexed, INDEXED):
            headers = [self.header(epoch, number) for number in range(start, start + INDEXED)]
            yield f"index/{reign(epoch)}/{start:010}-{start + INDEXED - 1:010}", compress(encode(headers))
        # The header of an indexed piece is read from its index, so those pieces share one content.
        for number in range(1, self.per_epoch + 1):
            if number == 1 or number > indexed:
                content = encode(self.header(epoch, number)) + b"\n"
            yield f"log/{reign(epoch)}/{number:010}", content

    def objects(self) -> Iterator[tuple[str, bytes]]:
        yield "founding.json", encode({"cluster": "shop", "id": self.name, "engine": ENGINE, "at": self.time(0)})
        for day in range(self.days):
            folder, at, position = f"base/{self.base(day)}", self.time(day * DAY + 1), self.position(day * DAY + 1)
            manifest = {"engine": ENGINE, "server_version": self.version, "position": position, "at": at, "parts": 1}
            yield f"{folder}/manifest.json", encode(manifest)
            yield f"{folder}/verified.json", encode({"at": at, "checked": []})
            yield f"{folder}/part/00000000", compress(b"")
        for epoch in range(EPOCHS):
            yield from self.epoch(epoch)
