"""Hosts with a network namespace, a volume and cgroups of their own, and the faults that they can have."""

import ctypes
import os
import signal
import subprocess
from collections.abc import Iterable, Iterator, Sequence
from contextlib import contextmanager, suppress
from pathlib import Path

from commands import run, wait_for
from machine import USER, directory

CLIENT = "10.77.0.254"
_CLONE_NEWNET = 0x40000000
_CONTROLLERS = ("cpu", "cpuacct", "freezer", "blkio", "memory")


def enter_private_network() -> None:
    """Moves this thread into a new network namespace, whose only link is the bridge to the hosts."""
    if ctypes.CDLL(None, use_errno=True).unshare(_CLONE_NEWNET) != 0:
        raise OSError(ctypes.get_errno(), "cannot create a network namespace")
    run("mount", "--mkdir", "-t", "tmpfs", "none", "/run/netns")
    ip("link set lo up", "link add wire up type bridge", f"address add {CLIENT}/24 dev wire")


def ip(*commands: str, namespace: str = "") -> None:
    run("ip", *(["-netns", namespace] if namespace else []), "-batch", "-", stdin="\n".join(commands))


def _is_regent(pid: int) -> bool:
    with suppress(OSError):
        return Path(f"/proc/{pid}/exe").resolve(strict=True).name == "regent"
    return False


def _signal(pids: Iterable[int], number: int) -> None:
    for pid in pids:
        with suppress(ProcessLookupError):
            os.kill(pid, number)


class Host:
    def __init__(self, parent: Path, number: int, volume_size: str = "4g") -> None:
        self.number, self.name, self.address = number, f"m{number}", f"10.77.0.{number}"
        self.home = directory(parent, self.name)
        self.volume, self.agent_directory = directory(self.home, "db"), self.home / "agent"
        self.processes: dict[str, subprocess.Popen[bytes]] = {}
        self.commands: dict[str, list[str | Path]] = {}
        self.groups = {kind: Path(f"/sys/fs/cgroup/{kind}/regent-{parent.name}-{number}") for kind in _CONTROLLERS}
        for group in self.groups.values():
            # Some machines mount cpu and cpuacct together.
            group.mkdir(exist_ok=True)
        ip(f"netns add {self.name}", f"link add v{number} up master wire type veth peer name eth0 netns {self.name}")
        ip(f"address add {self.address}/24 dev eth0", "link set eth0 up", "link set lo up", namespace=self.name)
        self._make_volume(volume_size)

    def _make_volume(self, size: str) -> None:
        run("mkfs.ext4", "-q", "-E", f"root_owner={USER}:{USER}", self.home / "image", size)
        run("mount", "-o", "loop,discard", self.home / "image", self.volume)

    def start(self, name: str) -> None:
        enter = "".join(f"echo $$ >{group}/cgroup.procs; " for group in self.groups.values())
        with (self.home / "log").open("a") as log:
            command = ["sh", "-c", enter + 'exec "$@"', "-", *self.launcher(), *self.commands[name]]
            self.processes[name] = subprocess.Popen(command, stdout=log, stderr=log)

    def kill(self, name: str) -> None:
        process = self.processes.pop(name)
        process.kill()
        process.wait(60)

    def kill_all(self) -> None:
        def none_is_left() -> bool:
            _signal(pids := self.pids(), signal.SIGKILL)
            return not pids

        wait_for("the host's processes to end", none_is_left, 60, pause=0.05)
        for name in list(self.processes):
            self.kill(name)

    def cpu_seconds(self) -> float:
        return int((self.groups["cpuacct"] / "cpuacct.usage").read_text()) / 1e9

    def bytes_read(self) -> int:
        """From its volume, once that has had an I/O limit."""
        prefix = run("mountpoint", "--fs-devno", self.volume).strip() + " Read "
        lines = (self.groups["blkio"] / "blkio.throttle.io_service_bytes").read_text().splitlines()
        return sum(int(line.removeprefix(prefix)) for line in lines if line.startswith(prefix))

    def remove(self) -> None:
        self.kill_all()
        for group in {group.resolve() for group in self.groups.values()}:
            group.rmdir()
        run("umount", "--lazy", self.volume)
        (self.home / "image").unlink()

    def pids_of(self, program: str) -> set[int]:
        found = set()
        for pid in self.pids():
            with suppress(OSError):
                arguments = Path(f"/proc/{pid}/cmdline").read_text().split("\0")
                parent = Path(f"/proc/{pid}/stat").read_text().rsplit(")", 1)[1].split()[1]
                # A process that PostgreSQL has just forked still has the postmaster's arguments.
                if os.path.basename(arguments[0]) == program and Path(f"/proc/{parent}/comm").read_text().strip() != program:
                    found.add(pid)
        return found

    @contextmanager
    def pause(self) -> Iterator[None]:
        """The whole host stops, as in a VM migration."""
        with self._limit("freezer", "state", "FROZEN", "THAWED"), self._filter("iif eth0 drop", "oif eth0 drop"):
            yield

    @contextmanager
    def net(self) -> Iterator[None]:
        """The links to the other members are down. Clients still reach the host."""
        with self._filter(f"iif eth0 ip saddr != {CLIENT} drop", f"oif eth0 ip daddr != {CLIENT} drop"):
            yield

    @contextmanager
    def loss(self) -> Iterator[None]:
        with self._filter(f"iif eth0 ip saddr != {CLIENT} numgen random mod 10 0 drop", "accept"):
            yield

    @contextmanager
    def no_connections_to(self, port: int) -> Iterator[None]:
        with self._filter("accept", f"oif eth0 tcp dport {port} drop"):
            yield

    @contextmanager
    def cut_off_from(self, port: int) -> Iterator[None]:
        """Established connections to this port carry nothing in either direction."""
        with self._filter(f"iif eth0 tcp sport {port} drop", f"oif eth0 tcp dport {port} drop"):
            yield

    @contextmanager
    def server_without_memory(self) -> Iterator[None]:
        """The kernel kills the running server when it next needs memory. The block must wait for that."""
        group = self.groups["memory"] / "server"
        group.mkdir()
        try:
            (group / "memory.limit_in_bytes").write_text("1M")
            for pid in self.pids():
                if not _is_regent(pid):
                    (group / "cgroup.procs").write_text(str(pid))
            yield
        finally:
            wait_for("the server's end", lambda: not (group / "cgroup.procs").read_text())
            group.rmdir()

    @contextmanager
    def server_stopped(self) -> Iterator[None]:
        """The server's processes get SIGSTOP, so they hang and write nothing more into the log."""
        pids = {pid for pid in self.pids() if not _is_regent(pid)}
        try:
            _signal(pids, signal.SIGSTOP)
            yield
        finally:
            _signal(pids & set(self.pids()), signal.SIGCONT)

    @contextmanager
    def disk(self) -> Iterator[None]:
        run("fsfreeze", "--freeze", self.volume)
        try:
            yield
        finally:
            run("fsfreeze", "--unfreeze", self.volume)

    @contextmanager
    def iops(self) -> Iterator[None]:
        device = run("mountpoint", "--fs-devno", self.volume).strip()
        with self._limit("blkio", "throttle.write_iops_device", f"{device} 100", f"{device} 0"):
            yield

    @contextmanager
    def read_iops(self, limit: int) -> Iterator[None]:
        device = run("mountpoint", "--fs-devno", self.volume).strip()
        with self._limit("blkio", "throttle.read_iops_device", f"{device} {limit}", f"{device} 0"):
            yield

    @contextmanager
    def page_cache(self, megabytes: int | None) -> Iterator[None]:
        """Drops the volume's large files from the page cache, and allows this much beside the processes' private memory."""
        run("sync", "--file-system", self.volume)
        run("find", self.volume, "-ignore_readdir_race", "-size", "+1M", "-exec", "dd", "if={}", "iflag=nocache", "count=0", ";")
        used = dict(map(str.split, (self.groups["memory"] / "memory.stat").read_text().splitlines()))
        limit = -1 if megabytes is None else int(used["rss"]) + (megabytes << 20)
        with self._limit("memory", "limit_in_bytes", str(limit), "-1"):
            yield

    @contextmanager
    def all_killed(self) -> Iterator[None]:
        """Like `crash`, for any product."""
        self.kill_all()
        yield
        for name in self.commands:
            self.start(name)

    @contextmanager
    def lost(self) -> Iterator[None]:
        """The host is gone without closing a connection. Its processes start again afterwards."""
        with self._filter("iif eth0 drop", "oif eth0 drop"):
            self.kill_all()
            yield
        for name in self.commands:
            self.start(name)

    @contextmanager
    def cpu(self, percent: int = 50) -> Iterator[None]:
        with self._limit("cpu", "cfs_quota_us", str(1000 * percent), "-1"):
            yield

    @contextmanager
    def agent(self) -> Iterator[None]:
        with self._down("agent"):
            yield

    @contextmanager
    def crash(self) -> Iterator[None]:
        """All processes die, and the kernel closes their connections."""
        with self._down("agent"), self._down("supervisor"):
            yield

    @contextmanager
    def _down(self, name: str) -> Iterator[None]:
        self.kill(name)
        try:
            yield
        finally:
            self.start(name)

    @contextmanager
    def _limit(self, kind: str, name: str, during: str, after: str) -> Iterator[None]:
        file = self.groups[kind] / f"{kind}.{name}"
        file.write_text(during)
        try:
            yield
        finally:
            file.write_text(after)

    @contextmanager
    def _filter(self, incoming: str, outgoing: str) -> Iterator[None]:
        rules = {"input": incoming, "postrouting": outgoing}
        chains = "".join(f"chain {hook} {{ type filter hook {hook} priority 0; {rule}; }}; " for hook, rule in rules.items())
        run(*self.inside(), "nft", f"table ip fault {{ {chains} }}")
        try:
            yield
        finally:
            run(*self.inside(), "nft", "delete table ip fault")

    def inside(self) -> list[str]:
        return ["nsenter", f"--net=/run/netns/{self.name}"]

    def launcher(self) -> Sequence[str | Path]:
        """What comes before the command of each of the host's services."""
        return self.inside()

    def pids(self) -> list[int]:
        return [int(pid) for pid in (self.groups["freezer"] / "cgroup.procs").read_text().split()]
