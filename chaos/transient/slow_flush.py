"""slow_flush.py DELAY_FILE COMMAND…: runs COMMAND. Each fsync of it and of its children first waits the seconds in DELAY_FILE.

The kernel asks a second process about each one (seccomp_unotify(2)), so this works for static programs too.
"""

import os
import select
import sys
import time
from collections import deque
from contextlib import suppress
from pathlib import Path

import seccomp  # type: ignore[import-not-found]

CONTINUE = 1


def delay_flushes(rules: seccomp.SyscallFilter, delay: Path) -> None:
    waiting: deque[tuple[float, seccomp.Notification]] = deque()
    while True:
        timeout = max(0, waiting[0][0] - time.monotonic()) if waiting else None
        # A process may be killed while it waits.
        with suppress(RuntimeError):
            if select.select([rules.get_notify_fd()], [], [], timeout)[0]:
                waiting.append((time.monotonic() + float(delay.read_text() or 0), rules.receive_notify()))
            elif waiting:
                rules.respond_notify(seccomp.NotificationResponse(waiting.popleft()[1], 0, 0, CONTINUE))


if __name__ == "__main__":
    flushes = seccomp.SyscallFilter(seccomp.ALLOW)
    flushes.set_attr(seccomp.Attr.CTL_NNP, 0)
    for name in ("fsync", "fdatasync", "syncfs"):
        flushes.add_rule(seccomp.NOTIFY, name)
    flushes.load()
    # The second fork keeps it from being a child of COMMAND.
    if not os.fork():
        if not os.fork():
            delay_flushes(flushes, Path(sys.argv[1]))
        os._exit(0)
    os.wait()
    os.execvp(sys.argv[2], sys.argv[2:])
