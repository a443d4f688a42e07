"""Root-only marker files, links to them, and a search for files that any user can open."""

import ctypes
import os
import re
import stat
import struct
import subprocess
import tempfile
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

from commands import error_of
from machine import USER, WORK

TEXT = "only-root-may-read-this"
NOBODY = 65534
# Every inotify event but IN_OPEN and IN_CLOSE_NOWRITE, which Linux before 6.10 also reports for an O_PATH handle.
_EVENTS = 0xFFF & ~0x30


def link(path: Path, target: Path) -> None:
    """Creates a link with the rights of the server's user, in place of any file."""
    subprocess.run(["ln", "-sfT", target, path], user=USER, group=USER, extra_groups=[], check=True, timeout=30)


class Vault:
    """A root-only directory. The kernel reports every read and change in it, including those of owners and modes."""

    def __init__(self) -> None:
        self.directory = Path(tempfile.mkdtemp(prefix="vault.", dir=WORK))
        self.file = self.directory / "marker"
        self.file.write_text(TEXT)
        self.file.chmod(0o600)
        (self.directory / ".regent-new").mkdir()
        libc = ctypes.CDLL(None)
        self._watch = libc.inotify_init1(os.O_NONBLOCK | os.O_CLOEXEC)
        for path in (self.directory, self.file):
            assert libc.inotify_add_watch(self._watch, bytes(path), _EVENTS) > 0
        assert self.file.read_text() == TEXT and self.events(), "inotify does not work here"

    def events(self) -> list[str]:
        """What has happened since the last call."""
        data, found = b"", []
        with suppress(BlockingIOError):
            data = os.read(self._watch, 1 << 20)
        while data:
            _, mask, _, length = struct.unpack_from("iIII", data)
            found.append(f"{mask:#x} {data[16 : 16 + length].rstrip(bytes(1)).decode()}")
            data = data[16 + length :]
        return found

    def assert_untouched(self, output: str = "") -> None:
        events = self.events()
        assert not events, f"root touched the vault: {events}"
        assert TEXT not in output

    def run_through(self, operation: Callable[[], object], files: list[Path], directories: list[Path]) -> None:
        """Links these paths into the vault, and repeats `operation` until it succeeds.

        Each failure must name a link, which is then removed. So an early refusal hides no later step.
        """
        traps = dict.fromkeys(files, self.file) | dict.fromkeys(directories, self.directory)
        for path, target in traps.items():
            link(path, target)
        while error := error_of(operation):
            self.assert_untouched(error)
            named = [path for path in traps if re.search(rf'[/"]{re.escape(path.name)}(?![\w.-])', error)]
            assert named, error
            for path in named:
                del traps[path]
                _unlink(path)
        self.assert_untouched()
        for path in traps:
            _unlink(path)


def _unlink(path: Path) -> None:
    if path.is_symlink():
        path.unlink()


def open_to_nobody(top: Path) -> list[str]:
    """The files and pipes below `top` that the user nobody can read or write."""
    command = ["find", str(top), "-type", "f,p", "(", "-readable", "-o", "-writable", ")"]
    found = subprocess.run(command, user=NOBODY, group=NOBODY, extra_groups=[], cwd="/", capture_output=True, timeout=60)
    return found.stdout.decode().splitlines()


@contextmanager
def watching_pipes(*tops: Path) -> Iterator[dict[str, int]]:
    """Collects, for each named pipe that appears, all permission bits that it was seen with."""
    modes: dict[str, int] = {}
    done = threading.Event()

    def watch() -> None:
        while not done.wait(0.02):
            with suppress(FileNotFoundError):
                for path in (path for top in tops for path in top.rglob("*.fifo")):
                    modes[str(path)] = modes.get(str(path), 0) | stat.S_IMODE(path.stat().st_mode)

    thread = threading.Thread(target=watch)
    thread.start()
    try:
        yield modes
    finally:
        done.set()
        thread.join()
