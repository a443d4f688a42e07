"""slow_flush.py DELAY_FILE COMMAND…: runs COMMAND. Each fsync of it and of its children first waits the seconds in DELAY_FILE.

The kernel asks a second process about each one (seccomp_unotify(2)), so this works for static programs too.
"""

import os
import select
import sys
import time
from contextlib import suppress
from pathlib import Path

import seccomp  # type: ignore[import-not-found]

CONTINUE = 1


def delay_flushes(rules: seccomp.SyscallFilter, delay: Path) -> None:
    """A signal restarts a waiting call, which no real flush allows. So the thread keeps its first deadline."""
    due: dict[int, float] = {}
    calls: dict[int, seccomp.Notification] = {}
    while True:
        first = min(calls, key=due.__getitem__, default=0)
        timeout = max(0, due[first] - time.monotonic()) if calls else None
        # The call was interrupted, or its thread killed.
        with suppress(RuntimeError):
            if timeout == 0:
                rules.respond_notify(seccomp.NotificationResponse(calls.pop(first), 0, 0, CONTINUE))
                del due[first]
            elif select.select([rules.get_notify_fd()], [], [], timeout)[0]:
                call = rules.receive_notify()
                calls[call.pid] = call
                due.setdefault(call.pid, time.monotonic() + float(delay.read_text() or 0))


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
