"""What is true about a cluster at each moment, according to the engine's own client."""

import bisect
import os
import select
import subprocess
import time
import urllib.error
import urllib.request
from collections import defaultdict
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing, contextmanager, suppress

from commands import Failed
from health_table import API_PORT, POSTGRES, Member, Platform
from workload import Command, repeating

# Observations further apart than this have an outage between them. So the truth of a moment is known only this much later.
GAP_SECONDS = 2.0
TICK_SECONDS = 0.25
CLUSTER = "cluster"
IDENTITY = "SELECT extract(epoch FROM pg_postmaster_start_time());" if POSTGRES else "SELECT @@server_id;"
_READ_ONLY = "SELECT pg_is_in_recovery()::int;" if POSTGRES else "SELECT concat(@@read_only) NOT IN ('0', 'OFF');"
_RECEIVED = "SELECT pg_last_wal_receive_lsn() - '0/0';" if POSTGRES else "SHOW REPLICA STATUS;"

# None means that the clients cannot tell, or that the manual allows both answers.
Facts = dict[str, bool | None]


class Session:
    """A client that stays connected, like an application's. After an error or a timeout, it connects again."""

    def __init__(self, client: Callable[[], Command]) -> None:
        self.client = client
        self.process: subprocess.Popen[bytes] | None = None

    def ask(self, statements: str) -> list[str]:
        pipe, output = subprocess.PIPE, b""
        self.process = self.process or subprocess.Popen(
            self.client(), stdin=pipe, stdout=pipe, stderr=subprocess.DEVNULL, bufsize=0
        )
        assert self.process.stdin and self.process.stdout
        with suppress(BrokenPipeError):
            self.process.stdin.write(f"{statements} SELECT 'end';\n".encode())
        while not output.endswith(b"end\n"):
            is_readable = select.select([self.process.stdout], [], [], 3)[0]
            if not (more := is_readable and os.read(self.process.stdout.fileno(), 65536)):
                self.close()
                raise Failed("no answer")
            output += more
        return output.decode(errors="replace").splitlines()[:-1]

    def close(self) -> None:
        if self.process:
            with self.process:
                self.process.kill()
        self.process = None


class Truth:
    def __init__(self, platform: Platform) -> None:
        self.platform = platform
        self.names = [member.name for member in platform.members]
        self.member_by_identity: dict[str, str] = {}
        self._seen: dict[tuple[str, str], list[float]] = defaultdict(list)
        self._positions: dict[tuple[str, str], tuple[str, int]] = {}
        self._facts: dict[int, dict[str, Facts]] = {}

    @contextmanager
    def watching(self) -> Iterator[None]:
        with ExitStack() as stack:
            stack.enter_context(repeating(self._note_known, lambda: TICK_SECONDS))
            for member in self.platform.members:
                stack.enter_context(self._watching(member))
            yield

    def at(self, moment: float) -> dict[str, Facts]:
        """The facts about each member and about the cluster."""
        assert moment < time.monotonic() - GAP_SECONDS
        tick = int(moment / TICK_SECONDS)
        if tick not in self._facts:
            self._facts[tick] = self._derive(tick * TICK_SECONDS)
        return self._facts[tick]

    @contextmanager
    def _watching(self, member: Member) -> Iterator[None]:
        with (
            closing(Session(lambda: self.platform.admin(member))) as admin,
            closing(Session(lambda: self.platform.client(member.address, self.platform.server_port))) as application,
            repeating(lambda: self._read(member, admin), lambda: TICK_SECONDS),
            repeating(lambda: self._write(member, application), lambda: TICK_SECONDS),
            repeating(lambda: self._call_agent(member), lambda: 2 * TICK_SECONDS),
        ):
            yield

    def _note(self, what: str, name: str) -> None:
        self._seen[what, name].append(time.monotonic())

    def _note_known(self) -> None:
        for state, name in self.platform.known.copy():
            self._note(state, name)

    def _note_progress(self, what: str, name: str, position: tuple[str, int]) -> None:
        if position > self._positions.get((what, name), position):
            self._note(what, name)
        self._positions[what, name] = position

    def _read(self, member: Member, admin: Session) -> None:
        with suppress(Failed):
            identity, read_only, newest, *received = admin.ask(
                f"{IDENTITY} {_READ_ONLY} SELECT coalesce(max(n), 0) FROM marks; {_RECEIVED}"
            )
            self.member_by_identity[identity] = member.name
            self._note("answers", member.name)
            if read_only == "0":
                self._note("writable", member.name)
                return
            self._note_progress("applies", member.name, ("", int(newest)))
            if any(received):
                file, offset = ("", received[0]) if POSTGRES else received[0].split("\t")[5:7]
                self._note_progress("receives", member.name, (file, int(offset)))

    def _write(self, member: Member, application: Session) -> None:
        was_writable = self._seen["writable", member.name][-1:] > [time.monotonic() - GAP_SECONDS]
        with suppress(Failed):
            if was_writable:
                application.ask(f"INSERT INTO marks VALUES ({time.monotonic_ns()});")
                self._note("commits", member.name)
            else:
                application.close()

    def _call_agent(self, member: Member) -> None:
        """Any status will do, because only the process is in question."""
        direct = urllib.request.build_opener(urllib.request.ProxyHandler({}))
        with suppress(OSError):
            with suppress(urllib.error.HTTPError):
                direct.open(f"http://{member.address}:{API_PORT}/liveness", timeout=1).close()
            self._note("agent", member.name)

    def _holds(self, what: str, name: str, moment: float) -> bool:
        times = self._seen[what, name]
        after = bisect.bisect(times, moment)
        return 0 < after < len(times) and times[after] - times[after - 1] < GAP_SECONDS

    def _derive(self, moment: float) -> dict[str, Facts]:
        kinds = {what for what, _ in list(self._seen)}
        seen = {name: {what for what in kinds if self._holds(what, name, moment)} for name in self.names}
        connected = [name for name in self.names if "agent" in seen[name] and "isolated" not in seen[name]]
        serving = any("commits" in each for each in seen.values())
        members = {name: _member_facts(seen[name], serving, name in connected and len(connected) > 1) for name in self.names}
        # A primary that no replica reaches may name that as its own problem.
        if not any("receives" in each for each in seen.values()):
            for facts in members.values():
                facts["healthy"] = _decide(False, facts["healthy"] is False)
        return members | {CLUSTER: _cluster_facts(list(members.values()), serving, set().union(*seen.values()))}


def _decide(yes: object, no: object) -> bool | None:
    return False if no else True if yes else None


def _member_facts(seen: set[str], serving: bool, reachable: bool) -> Facts:
    is_down, is_primary, commits = "answers" not in seen, "writable" in seen, "commits" in seen
    follows = {"receives", "applies"} <= seen
    misses_rows = serving and not is_primary and "applies" not in seen
    # An applier that waits for a lock only lags. The manual leaves that to the lag limits.
    is_stuck = misses_rows and "lagging" not in seen
    is_broken = is_down or is_stuck or not (is_primary or "receives" in seen)
    is_fit = "unfit" not in seen
    return {
        "agent": "agent" in seen,
        "reachable": reachable,
        "has_space": _decide("short of space" not in seen, "full" in seen),
        "running": _decide(is_fit and (commits or follows), is_down),
        # `/primary` ignores commits that wait.
        "primary": _decide(commits, not is_primary),
        # The primary's Service needs no other endpoint until there is a successor.
        "routed_primary": _decide(commits, serving and not is_primary),
        "streaming": _decide(is_fit, "receives" not in seen),
        "applying": _decide(is_fit and follows, is_down or is_primary or (is_stuck and "receives" in seen)),
        "has_all_data": _decide(is_fit and (commits or follows), is_broken),
        "current_replica": _decide(is_fit and follows, is_broken or is_primary),
        # Open sessions still commit while new ones are refused.
        "healthy": _decide((commits or follows) and "crowded" not in seen, is_broken or not is_fit),
        "promotable": _decide(follows, is_broken or is_primary or not is_fit),
        "readable": _decide(is_fit and (commits or follows), is_down or is_stuck),
        "readable_replica": _decide(is_fit and follows, is_down or is_stuck or is_primary),
        # A replica that hears no other agent goes on offering its rows, so that reads survive the loss of the quorum.
        "offered": _decide(is_fit and (commits or follows), is_down or (is_stuck and reachable)),
        "offered_replica": _decide(is_fit and follows, is_down or (is_stuck and reachable) or is_primary),
        "fresh": _decide(is_fit and (commits or follows), is_down or misses_rows),
        "fresh_replica": _decide(is_fit and follows, is_down or misses_rows or is_primary),
    }


def _cluster_facts(members: list[Facts], serving: bool, seen: set[str]) -> Facts:
    def of_all(fact: str) -> bool | None:
        answers = [member["reachable"] and member[fact] for member in members]
        return _decide(all(answers), False in answers)

    def of_any(fact: str) -> bool:
        return any(member["reachable"] and member[fact] for member in members)

    has_sick_replica = any(member["primary"] is False and member["healthy"] is False for member in members)
    return {
        "serving": serving,
        "serving_and_heard": of_any("primary"),
        "quorum": any(member["reachable"] for member in members),
        "redundant": of_all("has_all_data"),
        "complete": serving and of_all("has_all_data"),
        "healthy": of_all("healthy"),
        "healthy_replicas": _decide(of_all("healthy") and "remembered" not in seen, serving and has_sick_replica),
        "can_fail_over": _decide(of_all("healthy"), all(member["promotable"] is False for member in members)),
        "two_copies": _decide(serving and of_any("promotable"), serving and all(each["streaming"] is False for each in members)),
        "takes_reads": _decide(serving and of_any("fresh_replica"), False),
        "archiving": _decide(of_any("primary") and "unreplayable" not in seen, "without repository" in seen),
        # No row damages the repository, and one restores from it.
        "restorable": True,
    }
