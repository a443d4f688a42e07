"""The table regent_apps, and what it says about the requests of the maintenance demo."""

import math
from collections import Counter
from dataclasses import dataclass
from typing import Any

from applications import WORKERS, Application, Request, now_ms
from client import Client
from commands import Failed, wait_for
from machine import POSTGRES
from workload import compare_rows

_BEGAN_MS = "round(1000 * extract(epoch FROM began))" if POSTGRES else "round(1000 * unix_timestamp(began))"


def create(db: Client) -> None:
    """The ID is not unique, so a replayed request leaves two rows."""
    time = "timestamptz(3)" if POSTGRES else "timestamp(3)"
    db.sql(f"CREATE TABLE regent_apps (n serial PRIMARY KEY, id bigint, began {time} DEFAULT CURRENT_TIMESTAMP(3))")
    db.sql("GRANT ALL ON regent_apps, regent_apps_n_seq TO app" if POSTGRES else "GRANT INSERT ON regent_apps TO app")


def rows(db: Client, clauses: str = "") -> list[tuple[int, int]]:
    """Each row's ID, and when its transaction began on the server."""
    return [(int(row), int(ms)) for row, ms in map(str.split, db.lines(f"SELECT id, {_BEGAN_MS} FROM regent_apps {clauses}"))]


def wait_for_commits(db: Client, applications: list[Application]) -> None:
    since = now_ms()
    idle = list(applications)

    def has_committed() -> bool:
        for application in applications:
            application.assert_running()
        new = [row for row, began_ms in rows(db, "ORDER BY n DESC LIMIT 1000") if began_ms > since]
        idle[:] = [application for application in idle if sum(row in application.ids for row in new) < WORKERS]
        if idle:
            raise Failed("\n".join(f"{application.name}:\n{application.last_output()}" for application in idle))
        return True

    wait_for("commits of every client", has_committed, seconds=90, pause=0.3)


def tally(requests: list[Request], copies: Counter[int], since_ms: int = 0) -> dict[str, int]:
    """`since_ms` keeps a client's slow startup out of the longest request."""
    acknowledged = (request.row for request in requests if request.outcome.startswith("committed"))
    lost, duplicated = compare_rows(acknowledged, copies.elements())
    return {
        "requests": len(requests),
        "errors": sum(request.outcome != "committed" for request in requests),
        "lost": len(lost),
        "duplicated": sum(request.row in duplicated for request in requests),
        "longest_ms": max(request.ms for request in requests if request.ended_ms > since_ms),
    }


@dataclass
class Round:
    """One switchover, until every client has committed again."""

    started_ms: int
    ended_ms: int
    promotion: dict[str, Any]
    # When the new primary acknowledged the first write of a direct client.
    acknowledged_ms: int

    def switchover_ms(self, requests: list[Request], began_ms: dict[int, int]) -> int:
        """Until the first commit of any client, because a writable primary still waits for a synchronous replica."""
        promoted_ms = self.promotion["at_ms"]
        commits = [request.ended_ms for request in requests if began_ms.get(request.row, 0) > promoted_ms]
        writable_ms = float(promoted_ms + self.promotion["phases_ms"]["promote"])
        return self.until_writable_ms + round(min([self.acknowledged_ms, *commits]) - writable_ms)

    @property
    def until_writable_ms(self) -> int:
        """The gap in `regentctl history`."""
        return round(math.fsum(ms for phase, ms in self.promotion["phases_ms"].items() if phase != "publish"))

    def pause(self, requests: list[Request], began_ms: dict[int, int]) -> dict[str, int]:
        """The pause is the longest request of any client."""
        during = [request for request in requests if self.started_ms < request.ended_ms <= self.ended_ms]
        return {
            "until_writable": self.until_writable_ms,
            "switchover": self.switchover_ms(during, began_ms),
            "longest_request": max(request.ms for request in during),
        }
