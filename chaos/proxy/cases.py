"""Runs many cases side by side, so that they share one dry run and two switchovers.

A case is a generator. It opens its sessions, and each `yield` waits for the next switchover.

`moves` and `closes` make the usual ones. `closes` checks the client's error, the metric and the line in the dry run.
"""

import re
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any

import pytest
from cluster import Cluster
from commands import wait_for
from machine import ENGINE
from proxy import Proxy, switch_over
from session import SERVER_PORT, Session, closed_for

MOVES = range(2)
Steps = Iterator[None]
Case = Callable[["Stage"], Steps]
CASES: dict[str, Case] = {}


class Stage:
    def __init__(self, cluster: Cluster, proxy: Proxy, listing: Proxy) -> None:
        """`listing` is a second proxy, with `--custom-setting`."""
        self.cluster, self.proxy, self.listing = cluster, proxy, listing
        self.ca = cluster.home / "database-ca.crt"
        self.ca.write_text(wait_for("the database CA", lambda: cluster.ctl("certs", "database-ca")))
        self.failures: dict[str, BaseException] = {}
        self.closed: Counter[str] = Counter()

    def connect(self, *setup: str, **options: Any) -> Session:  # noqa: ANN401
        return Session(self.proxy.port, *setup, **options)

    def run(self) -> None:
        running = {name: case(self) for name, case in CASES.items()}
        self.advance(running)
        self.dry_run = self.cluster.ctl("switchover", "--dry-run")
        self.listed = {int(id): reason for id, reason in re.findall(r"(\d+) +\S+ +127\.0\.0\.1:\d+ +(\w+) +\w", self.dry_run)}
        for _ in MOVES:
            switch_over(self.cluster)
            self.advance(running)

    def advance(self, running: dict[str, Steps]) -> None:
        self.primary_port = self.cluster.primary().ports["database"]
        for name, steps in running.items():
            try:
                next(steps, None)
            except (Exception, pytest.fail.Exception) as failure:  # noqa: BLE001 - the case's own test raises it
                self.failures[name] = failure

    def keeps(self, session: Session, read: Callable[[], object]) -> Steps:
        """The session moves twice, and `read` returns what the first server returned."""
        expected = read()
        for _ in MOVES:
            yield
            assert (got := read()) == expected, f"expected {expected!r:.500}, got {got!r:.500}"
        assert session.value(SERVER_PORT) == self.primary_port
        assert session.first_id not in self.listed, self.dry_run

    def closes(self, session: Session, reason: str, listed: bool = True, request: str = "SELECT 1") -> Steps:
        yield
        self.closed[reason] += 1
        with closed_for(reason):
            session.sql(request)
        assert not listed or self.listed.get(session.first_id) == reason, self.dry_run

    @contextmanager
    def may_close(self) -> Iterator[None]:
        try:
            yield
        except Exception as error:
            if not (reason := re.search(r"regent proxy closed .*\[(\w+)\]", str(error))):
                raise
            self.closed[reason[1]] += 1


def case(function: Case) -> None:
    CASES[function.__name__] = function


def moves(name: str, setup: list[str], query: str, *expected: object, only: str = ENGINE, **options: object) -> None:
    """After `setup`, `query` has the same rows on each primary. `expected` is the single row, if given."""

    def steps(stage: Stage) -> Steps:
        session = stage.connect(*setup, **options)
        assert (rows := session.sql(query)) and (not expected or rows == [expected]), rows
        yield from stage.keeps(session, lambda: session.sql(query))

    if only == ENGINE:
        CASES[name] = steps


def never_differs(name: str, setup: list[str], *queries: str, only: str = ENGINE, **options: object) -> None:
    """For state that is hard to see. The proxy may move or close the session, but must not change an answer."""

    def steps(stage: Stage) -> Steps:
        session = stage.connect(*setup, **options)
        expected = list(map(session.sql, queries))
        yield
        with stage.may_close():
            assert (got := list(map(session.sql, queries))) == expected, f"expected {expected}, got {got}"

    if only == ENGINE:
        CASES[f"hidden/{name}"] = steps


def closes(name: str, *setup: str, listed: bool = True, request: str = "SELECT 1", only: str = ENGINE, **options: object) -> None:
    """`name` begins with the reason. `listed` says whether the dry run must foresee it."""

    def steps(stage: Stage) -> Steps:
        yield from stage.closes(stage.connect(*setup, **options), name.split("/")[0], listed, request)

    if only == ENGINE:
        CASES[f"closed/{name}"] = steps
