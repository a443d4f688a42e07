"""Hosts behind a long link."""

import fcntl
import os
import random
import select
import socket
import struct
import time
from collections import deque
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress

from hosts import CLIENT, Host, ip
from machine import SEED
from workload import repeating

_TUNSETIFF, _IFF_TAP, _IFF_NO_PI = 0x400454CA, 0x0002, 0x1000
_ETHERTYPE, _IP_DESTINATION = slice(12, 14), slice(30, 34)


class DistantHost(Host):
    @contextmanager
    def round_trip(self, milliseconds: float) -> Iterator[None]:
        """Delays what the host sends to other members by half of this, give or take a quarter. It needs no netem."""
        cable, bridge = f"v{self.number}", f"near{self.number}"
        with ExitStack() as undo:
            ip(f"link add {bridge} up type bridge")
            undo.callback(ip, f"link set {cable} master wire", f"link delete {bridge}")
            near, far = (undo.enter_context(_tap(f"{master}-{self.number}", master)) for master in (bridge, "wire"))
            undo.enter_context(repeating(_DelayLine(near, far, milliseconds / 2000, SEED + self.number).forward, lambda: 0))
            ip(f"link set {cable} master {bridge}")
            yield


@contextmanager
def _tap(name: str, bridge: str) -> Iterator[int]:
    with open("/dev/net/tun", "r+b", buffering=0) as device:
        fcntl.ioctl(device, _TUNSETIFF, struct.pack("16sH", name.encode(), _IFF_TAP | _IFF_NO_PI))
        ip(f"link set {name} master {bridge} up")
        yield device.fileno()


class _DelayLine:
    """Passes frames between two taps, and keeps their order."""

    def __init__(self, near: int, far: int, seconds: float, seed: int) -> None:
        self.near, self.far, self.seconds, self.random = near, far, seconds, random.Random(seed)
        self.queue: deque[tuple[float, bytes]] = deque()

    def forward(self) -> None:
        wait = max(0, self.queue[0][0] - time.monotonic()) if self.queue else 0.1
        for tap in select.select([self.near, self.far], [], [], wait)[0]:
            frame = os.read(tap, 65536)
            if tap == self.near and frame[_ETHERTYPE] == b"\x08\x00" and frame[_IP_DESTINATION] != socket.inet_aton(CLIENT):
                self.queue.append((time.monotonic() + self.seconds * self.random.uniform(0.75, 1.25), frame))
            else:
                self._send(self.far if tap == self.near else self.near, frame)
        while self.queue and self.queue[0][0] <= time.monotonic():
            self._send(self.far, self.queue.popleft()[1])

    @staticmethod
    def _send(tap: int, frame: bytes) -> None:
        # A link may lose a frame.
        with suppress(BlockingIOError):
            os.write(tap, frame)
