"""Runs a row of health_table.py, and compares each claim of each surface with the truth of its moment.

The engine's own client writes four rows a second, and asks each server what it has received and applied. Every one or two
seconds, the test reads each surface that reports health (`chaos/blackbox/health_surfaces.py`), on Kubernetes also conditions,
`status.copies`, labels, readiness, Services and the disruption budget. The controllers run on a node that no row stops.

A row prints the longest time for which one of these contradicts the truth, during the fault or its repair, and fails above 10
s.

* Unknown is not green. A member that is cut off from the other agents may be unknown, and its own `/replica`, `/read-only`,
  `/readiness` and router may go on serving reads.
* An alert also gets its documented delay, and a pod's readiness 20 s for the kubelet's probes.
* After repeated crashes, failed starts or applier errors, `replica_unhealthy` may go on firing.
* A replica with a corrupt page may be green until its first crash, and not again before its reclone.
* `backup status` must never say that nothing can be restored.
"""

import functools
import itertools
import random
import time
from collections import defaultdict, deque
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass, field

from commands import run, step, wait_for
from health_surfaces import Claim, Surface, Surfaces
from health_table import EVERYONE, PRIMARY, REPLICA, REPLICAS, TABLES, Member, Platform, Row, Target
from health_truth import CLUSTER, GAP_SECONDS, TICK_SECONDS, Facts, Truth
from workload import repeating

AGREE_SECONDS = 10
# A surface that is too late is watched this much longer, to tell a slow one from one that never agrees.
OVERTIME_SECONDS = 5
# At random, so that the surfaces do not all start their programs at once.
POLL_SECONDS = (1, 2)

Key = tuple[str, str, str, bool]


def expected(claim: Claim, facts: dict[str, Facts]) -> bool | None:
    """Whether the claim must be green. None allows both."""
    about = facts[claim.subject]
    is_heard = about.get("reachable", True)
    if about[claim.fact] is False or (claim.needs_report and not is_heard):
        return False
    source = facts.get(claim.source, {})
    # The router of a member with a fault may be unable to reach the others.
    is_informed = source.get("reachable", True) and (claim.fact != "takes_reads" or source.get("healthy", True))
    return about[claim.fact] if is_heard and is_informed else None


def _key(claim: Claim) -> Key:
    return claim.surface, claim.subject, claim.source, claim.is_green


@dataclass
class Disagreement:
    claim: Claim
    seconds: float
    at: float

    @property
    def excess(self) -> float:
        # Good backups must not be denied even for a moment, because that is when one decides about a restore.
        if self.claim.fact == "restorable":
            return AGREE_SECONDS
        return self.seconds - AGREE_SECONDS - self.claim.delay * self.claim.is_green

    @property
    def topic(self) -> str:
        return f"{self.claim.subject} was {'green' if self.claim.is_green else 'not green'} against the truth"


def _describe(late: list[Disagreement]) -> str:
    askers = defaultdict(list)
    for one in late:
        askers[one.claim.surface].append(one)
    lines = [
        f"{surface} {[one.claim.source for one in ones if one.claim.source] or ''} against `{ones[0].claim.fact}`"
        f" for {ones[0].seconds:.1f} s: {ones[0].claim.words[:300]}"
        for surface, ones in askers.items()
    ]
    return "\n            ".join([f"{late[0].topic}:", *lines])


@dataclass
class Judge:
    """Takes the readings of each surface in their order."""

    truth_at: Callable[[float], dict[str, Facts]]
    began: float
    worst: dict[Key, Disagreement] = field(default_factory=dict)
    # For each surface, the start of its latest reading and what was wrong in it.
    latest: dict[Surface, tuple[float, list[Disagreement]]] = field(default_factory=dict)
    # For each surface, since when it has made each of its claims.
    _made_since: dict[Surface, dict[Key, float]] = field(default_factory=dict)

    def take(self, surface: Surface, start: float, end: float, claims: list[Claim]) -> None:
        """A claim counts while it lasts, because the truth is coarser than a surface that rightly shows a short change."""
        before = self._made_since.get(surface)
        since = {_key(claim): self.began if before is None else before.get(_key(claim), start) for claim in claims}
        wrong = [claim for claim in claims if self._is_wrong(claim, start) and self._is_wrong(claim, end)]
        for earlier in self.latest.get(surface, (0, []))[1]:
            # Green that comes and goes during a fault counts from the start of the fault.
            if earlier.claim.is_green and _key(earlier.claim) not in since and self._is_wrong(earlier.claim, end):
                self._record(earlier.claim._replace(words=f"now and then: {earlier.claim.words}"), earlier.at, self.began)
        self.latest[surface] = (start, [self._record(claim, start, since[_key(claim)]) for claim in wrong])
        self._made_since[surface] = since

    def _record(self, claim: Claim, moment: float, earliest: float) -> Disagreement:
        since = moment
        while since > earliest and self._is_wrong(claim, since - TICK_SECONDS):
            since -= TICK_SECONDS
        new = Disagreement(claim, moment - since, moment)
        self.worst[_key(claim)] = max(self.worst.get(_key(claim), new), new, key=lambda one: one.excess)
        return new

    def has_decided(self, surfaces: list[Surface], after: float) -> bool:
        """Whether every surface has since agreed, or has had its time. Rows do not wait for those that are late by design."""
        readings = [self.latest.get(surface, (0, [])) for surface in surfaces]
        pending = [one for _, wrong in readings for one in wrong if not (one.claim.delay and one.claim.is_green)]
        return all(start > after for start, _ in readings) and all(one.excess > OVERTIME_SECONDS for one in pending)

    def failures(self) -> list[str]:
        """One entry for each member and colour, because one cause shows on many surfaces."""
        late = sorted((one for one in self.worst.values() if one.excess > 0), key=lambda one: (one.topic, -one.seconds))
        return [_describe(list(group)) for _, group in itertools.groupby(late, lambda one: one.topic)]

    def slowest(self) -> str:
        prompt = [one for one in self.worst.values() if not one.claim.delay]
        last = max(prompt, key=lambda one: one.seconds, default=None)
        return f"{last.seconds:.1f} s ({last.claim.surface})" if last else "0.0 s"

    def _is_wrong(self, claim: Claim, moment: float) -> bool:
        return expected(claim, self.truth_at(moment)) == (not claim.is_green)


class Table:
    def __init__(self, platform: Platform, truth: Truth, surfaces: list[Surface]) -> None:
        self.platform, self.truth, self.surfaces = platform, truth, surfaces
        self.readings: deque[tuple[Surface, float, float, list[Claim]]] = deque()
        self.errors: list[Exception] = []
        self.judge = Judge(truth.at, time.monotonic())

    def read(self, surface: Surface) -> None:
        start = time.monotonic()
        try:
            claims = list(surface())
        except Exception as error:
            # Otherwise the row would wait for this surface until its deadline.
            self.errors.append(error)
            raise
        self.readings.append((surface, start, time.monotonic(), claims))

    def run(self, row: Row) -> None:
        primary = self._prepare()
        with ExitStack() as setting:
            if row.setting:
                setting.enter_context(row.setting(self.platform))
                primary = self._prepare()
            self.judge = Judge(self.truth.at, time.monotonic())
            self._inject(row, primary)
        during, ended = self.judge.slowest(), time.monotonic()
        failures, held = self.judge.failures(), ended - self.judge.began
        self.judge = Judge(self.truth.at, ended)
        try:
            self.wait_until_healthy(ended)
        finally:
            repair = f"repaired in {time.monotonic() - ended:.0f} s, agreed after {self.judge.slowest()}"
            step(f"{row.name}: held {held:.0f} s, agreed after {during}; {repair}")
            failures += [f"after the repair, {failure}" for failure in self.judge.failures()]
            for failure in failures:
                step(failure)
        assert not failures, "\n".join(failures)

    def _inject(self, row: Row, primary: Member) -> None:
        replicas = [member for member in self.platform.members if member != primary]
        victims = {REPLICA: replicas[:1], REPLICAS: replicas, PRIMARY: [primary], EVERYONE: self.platform.members}[row.whom]
        with ExitStack() as faults:
            for member in victims:
                faults.enter_context(row.fault(Target(self.platform, primary, member)))
            moment = time.monotonic()
            if row.breaks:
                subject = victims[0].name if row.breaks in self._facts()[victims[0].name] else CLUSTER
                self._wait(f"the fault to break `{row.breaks}`", lambda: self._facts()[subject][row.breaks] is False, 30)
            after = max(moment + row.seconds, time.monotonic() - GAP_SECONDS)
            self._wait("every surface's verdict", lambda: self.judge.has_decided(self.surfaces, after), row.seconds + 90)
            if row.check:
                row.check(self.platform)

    def _prepare(self) -> Member:
        """Returns the primary of a healthy cluster. It is never the member that operators ask."""
        self._wait("a healthy cluster", lambda: bool(self._facts()[CLUSTER]["healthy"]), 180)
        first, *_, last = self.platform.members
        if self._facts()[last.name]["primary"]:
            run(*self.platform.ctl("switchover", "--yes", "--to", first.name))
            self.wait_until_healthy(time.monotonic())
        return next(member for member in self.platform.members if self._facts()[member.name]["primary"])

    def wait_until_healthy(self, after: float) -> None:
        healthy_since: list[float] = []

        def is_healthy() -> bool:
            moment = self._latest_moment()
            if moment < after or not self.truth.at(moment)[CLUSTER]["healthy"]:
                healthy_since.clear()
                return False
            healthy_since.append(moment)
            return self.judge.has_decided(self.surfaces, healthy_since[0])

        self._wait("green surfaces", is_healthy, 180)

    def _wait(self, what: str, is_reached: Callable[[], bool], seconds: float) -> None:
        def attempt() -> bool:
            self._judge_readings()
            return is_reached()

        try:
            wait_for(what, attempt, seconds, pause=TICK_SECONDS)
        except Exception as error:
            error.add_note(f"the truth: {self._facts()}")
            raise

    def _judge_readings(self) -> None:
        if self.errors:
            raise self.errors[0]
        while self.readings and self.readings[0][2] < self._latest_moment():
            self.judge.take(*self.readings.popleft())

    def _facts(self) -> dict[str, Facts]:
        return self.truth.at(self._latest_moment())

    def _latest_moment(self) -> float:
        return time.monotonic() - GAP_SECONDS - 0.01


@contextmanager
def watched(platform: Platform, primary: Member, *more: Callable[[Surfaces], Iterator[Claim]]) -> Iterator[Table]:
    """`more` are the platform's own surfaces."""
    run(*platform.client(primary.address, platform.server_port), stdin=TABLES)
    truth = Truth(platform)
    shared = Surfaces(platform, truth)
    with truth.watching(), shared.started() as surfaces, ExitStack() as readers:
        table = Table(platform, truth, [*surfaces, *(functools.partial(surface, shared) for surface in more)])
        for surface in table.surfaces:
            readers.enter_context(repeating(functools.partial(table.read, surface), lambda: random.uniform(*POLL_SECONDS)))
        table.wait_until_healthy(time.monotonic())
        yield table
