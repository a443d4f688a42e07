"""The machine that the tests run on: server installations, directories, ports and commands."""

import ctypes
import functools
import os
import shutil
import socket
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from commands import CHAOS, Failed, run

ENGINE = os.environ["ENGINE"]
SEED = int(os.environ["SEED"])
POSTGRES = ENGINE == "postgres"
PASSWORD = "a-test-password-0123"
USER = 999

_listed = [line.split() for line in (CHAOS / "rootfs/versions.txt").read_text().splitlines() if line.startswith(ENGINE)]
VERSIONS = sorted((row[1] for row in _listed if row[2] != "old"), key=lambda version: [int(n) for n in version.split(".")])
_named = dict(entry.split("=") for entry in os.environ.get("REGENT_VERSIONS", "").split())
_drawn = {"oldest": VERSIONS[0], "newest": VERSIONS[-1]}[os.environ.get("SERVERS", ["oldest", "newest"][SEED % 2])]
VERSION = _named.get(ENGINE, _drawn)

WORK = Path(tempfile.mkdtemp(prefix="regent-data."))
WORK.chmod(0o755)
# The servers' root file systems have only /tmp.
os.environ.pop("TMPDIR", None)
(WORK / "password").write_text(PASSWORD)
_claims: list[socket.socket] = []


def directory(parent: Path = WORK, name: str = "") -> Path:
    """A new directory of the servers' user."""
    path = parent / name if name else Path(tempfile.mkdtemp(prefix="", dir=parent))
    path.mkdir(exist_ok=True)
    shutil.chown(path, USER, USER)
    return path


def free_port() -> int:
    """A port below the ephemeral range. An abstract socket claims it against other runs of this suite."""
    for port in range(7000, 10000):
        claim = socket.socket(socket.AF_UNIX)
        try:
            claim.bind(f"\0regent-data-{port}")
            socket.create_server(("127.0.0.1", port)).close()
        except OSError:
            claim.close()
            continue
        _claims.append(claim)
        return port
    raise Failed("no free port")


def with_clock(offset: str) -> list[str]:
    """The start of a command that runs a binary with its wall clock shifted, as in "+3d".

    libfaketime cannot reach a static binary, so it shifts the clock of the emulator that makes the binary's system calls.
    """
    library = run("faketime", "-m", "now", "printenv", "LD_PRELOAD").strip()
    return ["env", f"LD_PRELOAD={library}", f"FAKETIME={offset}", "FAKETIME_DONT_FAKE_MONOTONIC=1", f"qemu-{os.uname().machine}"]


@contextmanager
def own_network() -> Iterator[None]:
    """Keeps firewall rules and listeners away from the machine."""
    libc, clone_newnet = ctypes.CDLL(None), 0x40000000
    with open("/proc/self/ns/net") as before:
        assert libc.unshare(clone_newnet) == 0
        try:
            run("ip", "link", "set", "lo", "up")
            yield
        finally:
            assert libc.setns(before.fileno(), clone_newnet) == 0


@functools.cache
def _root(versions: tuple[str, ...]) -> Path:
    layers = [run(CHAOS / "rootfs/versions.sh", ENGINE, env={"REGENT_VERSIONS": f"{ENGINE}={v}"}, quiet=True) for v in versions]
    # In this mount namespace only. It lies outside WORK, so that removing WORK never meets a mount.
    if not _root.cache_info().currsize:
        run("mount", "--mkdir", "-t", "tmpfs", "none", "/run/regent-data")
    top = Path(tempfile.mkdtemp(dir="/run/regent-data"))
    upper, work, root = (directory(top, name) for name in ("upper", "work", "root"))
    shutil.chown(upper, 0, 0)
    lower = ":".join(layer.strip() for layer in layers)
    run("mount", "-t", "overlay", "overlay", "-o", f"lowerdir={lower},upperdir={upper},workdir={work}", root)
    # A newer Debian links /lib to /usr/lib, which hides the libraries of an older one.
    for layer in layers[1:]:
        for library in Path(layer.strip()).glob("lib/*-linux-gnu/*.so*"):
            visible = root / library.relative_to(layer.strip())
            if not os.path.lexists(visible):
                run("cp", "-a", library, visible)
    for shared in ("/dev", "/proc", str(WORK)):
        run("mount", "--mkdir", "--rbind", shared, f"{root}{shared}")
    return root


class Install:
    """The programs of one server version. `beside` names the versions on the same machine, newest first."""

    def __init__(self, version: str = VERSION, beside: tuple[str, ...] = ()) -> None:
        self.version = version
        self.root = _root(beside or (version,))
        self.server = self.path({"postgres": "postgres", "mysql": "mysqld", "mariadb": "mariadbd"}[ENGINE])

    def path(self, program: str) -> str:
        folders = (f"/usr/lib/postgresql/{self.version}/bin", "/usr/local/bin", "/usr/sbin", "/usr/bin")
        return next(f"{folder}/{program}" for folder in folders if os.path.lexists(f"{self.root}{folder}/{program}"))

    def command(self, program: str, *args: str | Path) -> list[str | Path]:
        return ["chroot", f"--userspec={USER}:{USER}", self.root, self.path(program), *args]
