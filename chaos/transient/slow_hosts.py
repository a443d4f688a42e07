"""Hosts that can stay slow: behind a long link, running only part of the time, beside busy neighbours, or on a slow disk."""

import os
import subprocess
import time
from collections.abc import Iterator
from contextlib import AbstractContextManager, ExitStack, contextmanager
from pathlib import Path

from commands import run
from distant_hosts import DistantHost
from machine import USER, directory
from workload import repeating

# So large that other work on the machine hardly changes the agents' part of their core.
_CORE_SHARES = 100_000


class SlowHost(DistantHost):
    def _make_volume(self, size: str) -> None:
        """The volume holds the agent's directory too. Without a journal, one fsync is one flush."""
        image = self.home / "image"
        run("mkfs.ext4", "-q", "-O", "^has_journal", "-E", f"root_owner={USER}:{USER}", image, size)
        for delay in ("image.delay", "fsync.delay"):
            (self.home / delay).write_text("0")
        run("/usr/bin/python3", Path(__file__).with_name("blocking_flush.py"), image, directory(self.home, "disk"))
        run("mount", "-o", "loop", self.home / "disk/image", self.volume)
        self.agent_directory = self.volume / "agent"

    def remove(self) -> None:
        super().remove()
        run("umount", "--lazy", self.home / "disk")

    def launcher(self) -> list[str | Path]:
        return [*self.inside(), "/usr/bin/python3", Path(__file__).with_name("slow_flush.py"), self.home / "fsync.delay"]

    def flush(self, milliseconds: float) -> AbstractContextManager[None]:
        """Each fsync takes this long."""
        return self._delayed("fsync.delay", milliseconds)

    def blocking_flush(self, milliseconds: float) -> AbstractContextManager[None]:
        """The device takes this long per flush, and all other I/O waits. Under load, an fsync takes up to seven times as long."""
        return self._delayed("image.delay", milliseconds)

    @contextmanager
    def _delayed(self, file: str, milliseconds: float) -> Iterator[None]:
        (self.home / file).write_text(str(milliseconds / 1000))
        try:
            yield
        finally:
            (self.home / file).write_text("0")

    @contextmanager
    def frozen(self, milliseconds: float) -> Iterator[None]:
        """All processes run for 100 ms, and then stop for this long."""

        def freeze() -> None:
            with self._limit("freezer", "state", "FROZEN", "THAWED"):
                time.sleep(milliseconds / 1000)

        # The hosts drift against each other, so that their turns meet in every order.
        with repeating(freeze, lambda: 0.1 - 0.004 * self.number):
            yield

    @contextmanager
    def neighbours(self, percent: float) -> Iterator[None]:
        """The agents of three hosts share one core with busy loops, which leave each agent this part of it."""
        core, agent = str(max(os.sched_getaffinity(0))), self.processes["agent"].pid
        share = int(_CORE_SHARES * percent / 100)
        with (
            subprocess.Popen(["taskset", "--cpu-list", core, "sh", "-c", "while :; do :; done"]) as neighbour,
            ExitStack() as undo,
        ):
            undo.callback(neighbour.kill)
            undo.enter_context(self._weighted(neighbour.pid, _CORE_SHARES // 3 - share, core))
            undo.enter_context(self._weighted(agent, share, core))
            yield

    @contextmanager
    def _weighted(self, pid: int, shares: int, core: str) -> Iterator[None]:
        group = self.groups["cpu"].with_name(f"{self.groups['cpu'].name}-{pid}")
        group.mkdir()
        try:
            (group / "cpu.shares").write_text(str(shares))
            (group / "cgroup.procs").write_text(str(pid))
            run("taskset", "--all-tasks", "--pid", "--cpu-list", core, str(pid))
            yield
        finally:
            for left in (group / "cgroup.procs").read_text().split():
                (self.groups["cpu"] / "cgroup.procs").write_text(left)
                run("taskset", "--all-tasks", "--pid", "--cpu-list", ",".join(map(str, os.sched_getaffinity(0))), left)
            group.rmdir()
