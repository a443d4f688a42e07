"""The operations of the mixed scenario. Each runs while a fault strikes, and returns a check of what it was told."""

import json
from collections.abc import Callable
from dataclasses import dataclass
from datetime import UTC, datetime
from typing import Any

from commands import Failed, error_of, identity, wait_for
from host_cluster import ClusterWithBackups
from hosts import Host
from machine import POSTGRES

Check = Callable[[], None]
NEEDS_RESTART = "max_connections" if POSTGRES else "back_log"
UNKNOWN = "[OutcomeUnknown]"


@dataclass
class Step:
    cluster: ClusterWithBackups
    number: int
    primary: Host
    target: Host
    last_operation: int

    @property
    def is_repository_down(self) -> bool:
        return self.cluster.bucket.mode == "Unavailable"

    def attempt(self, *args: str) -> str:
        """The error, or nothing."""
        return error_of(lambda: self.cluster.secure_ctl(*args))

    def insist(self, *args: str) -> None:
        wait_for(" ".join(args), lambda: not self.attempt(*args), pause=2)

    def read(self, *args: str) -> Any:  # noqa: ANN401
        return json.loads(wait_for(" ".join(args), lambda: self.cluster.secure_ctl(*args, "-o", "json")))

    def outcomes(self, kind: str) -> list[str]:
        """Of the operations that users have asked for in this step."""
        new = (found for found in self.cluster.operations() if found["id"] > self.last_operation and found["actor"] != "regent")
        return [found["status"] for found in new if found["kind"] == kind]

    def assert_truthful(self, error: str, is_done: bool) -> None:
        assert UNKNOWN in error or is_done == (not error), f"done: {is_done}, error: {error}"


def switchover(step: Step) -> Check:
    epoch = step.read("list")["epoch"]
    # A clone that the archive has not reached is promoted only by force.
    error = step.attempt("switchover", "--to", step.target.name, "--yes", *(["--force"] if step.is_repository_down else []))

    def check() -> None:
        served = [entry for entry in step.read("history") if entry["epoch"] > epoch and entry["outcome"] == "served"]
        is_done = step.outcomes("switchover") == ["done"]
        assert not is_done or int(served[0]["member"]) == step.target.number, served
        # A failover may promote the target after the switchover has failed.
        assert not is_done or not error or UNKNOWN in error, error
        assert error or served

    return check


def restart(step: Step) -> Check:
    value = str(100 + step.number % 50)
    step.insist("config", "set", f"parameters.{NEEDS_RESTART}={value}")
    error = step.attempt("restart", "--yes")

    def check() -> None:
        step.assert_truthful(error, step.outcomes("restart") == ["done"])
        if error:
            step.insist("restart", "--pending", "--yes")
        query = f"SHOW {NEEDS_RESTART}" if POSTGRES else f"SELECT @@{NEEDS_RESTART}"
        step.cluster.wait_healthy()
        assert [step.cluster.admin_sql(host, query) for host in step.cluster.hosts] == [value] * 3

    return check


def reclone(step: Step) -> Check:
    data = step.target.volume / "data"
    before = identity(data)
    error = step.attempt("reclone", step.target.name, "--force", "--yes")

    def check() -> None:
        outcomes = step.outcomes("reclone")
        assert error or outcomes == ["done"] or step.cluster.wait_healthy() == step.target, outcomes
        assert outcomes != ["done"] or identity(data) != before, "the data directory is the old one"

    return check


def backup(step: Step) -> Check:
    def backups() -> set[str]:
        return {found["id"] for found in step.read("backup", "list")["base_backups"]}

    before = backups()
    step.attempt("backup", "now", "--member", step.target.name)

    def check() -> None:
        # It fails if its source is lost, and a later one must then work.
        if step.outcomes("backup") != ["done"]:
            step.insist("backup", "now")
        wait_for("the new backup", lambda: backups() - before)

    return check


def durability(step: Step) -> Check:
    before = step.read("config", "show")["durability"]
    after = "sync" if before == "strict" else "strict"
    error = step.attempt("config", "set", f"durability={after}")
    return lambda: step.assert_truthful(error, step.read("config", "show")["durability"] == after)


def rollback(step: Step) -> Check:
    before = step.read("config", "export")
    step.insist("config", "set", f"failover.max_lag={1000 + step.number}")
    error = step.attempt("config", "rollback")
    return lambda: step.assert_truthful(error, step.read("config", "export") == before)


def cancelled_restore(step: Step) -> Check:
    """Cancels a restore, or undoes it if that comes too late. Either way, no row may be lost."""
    step.insist("config", "set", "durability=sync")
    start_ms, end_ms = step.read("backup", "status")["window"][-1]
    target = datetime.fromtimestamp((start_ms + end_ms) / 2000, UTC).isoformat()
    step.attempt("restore", f"--at={target}", "--member", step.target.name, "--yes", "--no-wait")

    def is_undone() -> bool:
        error = step.attempt("restore", "--undo", "--yes")
        if error and "NoRollbackData" not in error:
            raise Failed(error)
        return True

    wait_for("the undo", is_undone, pause=2)

    def check() -> None:
        assert step.outcomes("restore") != ["done"] or step.outcomes("undo")[-1:] == ["done"], step.cluster.operations()
        step.attempt("restore", "--done", "--yes")

    return check


# With the seconds that each usually takes, within which the fault strikes.
OPERATIONS = {switchover: 1, restart: 12, reclone: 5, backup: 8, durability: 1, rollback: 2, cancelled_restore: 3}
NEED_REPOSITORY = (backup, cancelled_restore)
