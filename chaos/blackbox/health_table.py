"""The faults that every health surface must agree about, and what a platform provides to inject them.

The two that fill a disk run only on hosts, because the test's Kubernetes has no volumes of a fixed size. To add a fault, give a
`Row` a function that returns a context manager.
"""

import functools
import os
import signal
import subprocess
import threading
from abc import ABC, abstractmethod
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import AbstractContextManager, ExitStack, contextmanager, nullcontext, suppress
from dataclasses import dataclass, field
from pathlib import Path

from commands import Failed, error_of, run, wait_for, wait_for_answer, wait_for_success
from workload import Command

ENGINE = os.environ.get("ENGINE", "postgres")
POSTGRES = ENGINE == "postgres"
SERVER = {"postgres": "postgres", "mysql": "mysqld", "mariadb": "mariadbd"}[ENGINE]
PEER_PORT, API_PORT, READ_ROUTER_PORT = 7001, 8008, 6002
TABLES = "CREATE TABLE marks (n bigint PRIMARY KEY); CREATE TABLE held (n int PRIMARY KEY);"

Fault = AbstractContextManager[object]


class Member(ABC):
    """A host or a pod."""

    name: str
    address: str

    @abstractmethod
    def pids(self) -> Iterable[int]: ...

    @abstractmethod
    def inside(self) -> Command:
        """What comes before a command that runs in its network."""

    @abstractmethod
    def lost(self) -> Fault: ...

    @abstractmethod
    def frozen(self) -> Fault: ...

    @abstractmethod
    def cut_off(self) -> Fault: ...

    @abstractmethod
    def agent_killed(self) -> Fault: ...

    @abstractmethod
    def restore(self) -> None:
        """Restores the latest backup into a temporary server, and reads it."""

    def volume(self) -> Path:
        raise NotImplementedError("it has no file system of its own")

    def processes(self, is_wanted: Callable[[list[str]], bool]) -> list[int]:
        """Selects by the words of the command line. The oldest process comes first."""
        found = []
        for pid in self.pids():
            with suppress(OSError):
                words = Path(f"/proc/{pid}/cmdline").read_text().replace("\0", " ").split()
                started = int(Path(f"/proc/{pid}/stat").read_text().rsplit(")", 1)[1].split()[19])
                found += [(started, pid)] if words and is_wanted(words) else []
        return [pid for _, pid in sorted(found)]

    def server(self) -> list[int]:
        return self.processes(lambda words: os.path.basename(words[0]).rstrip(":") == SERVER)

    def agent(self) -> list[int]:
        return self.processes(lambda words: words[1:2] == ["agent"])


@dataclass
class Platform(ABC):
    """A cluster of three members with backups. Operators ask the last member, so a fault of one member hits another."""

    members: Sequence[Member]
    programs: Path
    ca: Path
    token: Path
    server_port: int
    repository_port: int
    # What a fault has made true that no client can find out, as pairs such as ("isolated", "m1").
    known: set[tuple[str, str]] = field(default_factory=set)

    @abstractmethod
    def client(self, address: str, port: int) -> Command:
        """The engine's client with an application's account. It answers each statement at once."""

    @abstractmethod
    def admin(self, member: Member) -> Command:
        """The same with all privileges, on the member's own loopback."""

    @abstractmethod
    def assert_rollout_waits(self) -> None:
        """Asks for a restart of all members, of which none may begin."""

    def regent(self) -> Command:
        return [self.programs / "regent"]

    def api_addresses(self) -> list[str]:
        return [f"{member.address}:{API_PORT}" for member in reversed(self.members)]

    def ctl(self, *args: str) -> Command:
        login = [f"--address={','.join(self.api_addresses())}", f"--cacert={self.ca}", f"--token-file={self.token}"]
        return [self.programs / "regentctl", *login, *args]

    def sql(self, member: Member, text: str) -> str:
        return run(*self.admin(member), stdin=text, quiet=True).strip()


@dataclass
class Target:
    """Whom one row hits."""

    platform: Platform
    primary: Member
    member: Member

    @contextmanager
    def known_as(self, state: str) -> Iterator[None]:
        self.platform.known.add((state, self.member.name))
        try:
            yield
        finally:
            self.platform.known.discard((state, self.member.name))

    def remember(self) -> None:
        """Regent warns of repeated failures for ten minutes, which is the rest of the table."""
        self.platform.known.add(("remembered", self.member.name))

    def sql(self, text: str) -> str:
        return self.platform.sql(self.member, text)


def send(pids: Iterable[int], number: int) -> None:
    for pid in pids:
        with suppress(ProcessLookupError):
            os.kill(pid, number)


@contextmanager
def stopped(pids: list[int]) -> Iterator[None]:
    assert pids, "there is no such process"
    send(pids, signal.SIGSTOP)
    try:
        yield
    finally:
        send(pids, signal.SIGCONT)


@contextmanager
def filtered(member: Member, incoming: str, outgoing: str) -> Iterator[None]:
    rules = {"input": f"iif eth0 {incoming}", "output": f"oif eth0 {outgoing}"}
    chains = "".join(f"chain {hook} {{ type filter hook {hook} priority 0; {rule}; }}; " for hook, rule in rules.items())
    run(*member.inside(), "nft", f"table ip health {{ {chains} }}")
    try:
        yield
    finally:
        run(*member.inside(), "nft", "delete table ip health")


@contextmanager
def open_session(client: Command, statements: str = "") -> Iterator[None]:
    with subprocess.Popen(
        client, stdin=subprocess.PIPE, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL, bufsize=0
    ) as process:
        try:
            assert process.stdin
            with suppress(BrokenPipeError):
                process.stdin.write(f"{statements}\n".encode())
            yield
        finally:
            process.kill()


def nothing(_: Target) -> Fault:
    return nullcontext()


def database_port_blocked(target: Target) -> Fault:
    port = target.platform.server_port
    return filtered(target.member, f"tcp sport {port} drop", f"tcp dport {port} drop")


@contextmanager
def peer_port_blocked(target: Target) -> Iterator[None]:
    rules = f"tcp sport {PEER_PORT} drop; tcp dport {PEER_PORT} drop"
    with filtered(target.member, rules, rules), target.known_as("isolated"):
        yield


@contextmanager
def cut_off(target: Target) -> Iterator[None]:
    with target.member.cut_off(), target.known_as("isolated"):
        yield


def lost(target: Target) -> Fault:
    return target.member.lost()


def frozen(target: Target) -> Fault:
    return target.member.frozen()


def agent_killed(target: Target) -> Fault:
    return target.member.agent_killed()


def agent_frozen(target: Target) -> Fault:
    return stopped(target.member.agent())


def server_killed(target: Target) -> Fault:
    os.kill(target.member.server()[0], signal.SIGKILL)
    return nullcontext()


def server_frozen(target: Target) -> Fault:
    return stopped(target.member.server())


@contextmanager
def server_crashes_three_times(target: Target) -> Iterator[None]:
    def crash() -> None:
        marks = "SELECT max(n) FROM marks;"
        before = wait_for("a running server", lambda: target.sql(marks))
        wait_for("a new row", lambda: target.sql(marks) != before)
        server = target.member.server()[0]
        os.kill(server, signal.SIGABRT)
        wait_for("the crash", lambda: server not in target.member.server(), pause=0.1)

    target.remember()
    for _ in range(3):
        crash()
    # Regent trusts it again after a minute, even if a slow machine makes the row last longer.
    pardon = threading.Timer(58, target.platform.known.discard, [("unfit", target.member.name)])
    pardon.start()
    try:
        with target.known_as("unfit"):
            yield
    finally:
        pardon.cancel()


def receiver_stopped(target: Target) -> Fault:
    if POSTGRES:
        return stopped(target.member.processes(lambda words: "walreceiver" in words))
    target.sql("STOP REPLICA IO_THREAD;")
    return nullcontext()


@contextmanager
def applier_paused(target: Target) -> Iterator[None]:
    target.sql("SELECT pg_wal_replay_pause();" if POSTGRES else "STOP REPLICA SQL_THREAD;")
    try:
        yield
    finally:
        target.sql("SELECT pg_wal_replay_resume();" if POSTGRES else "START REPLICA SQL_THREAD;")


def unreplayable_statement(target: Target) -> Fault:
    """`innodb_strict_mode` is not replicated, so each replica refuses this table."""
    target.remember()
    # A restore cannot replay it either, so the backups rightly need attention until the next one.
    target.platform.known.add(("unreplayable", target.member.name))
    target.sql("SET innodb_strict_mode = 0; CREATE TABLE legacy (id int PRIMARY KEY) KEY_BLOCK_SIZE = 3;")
    return nullcontext()


@contextmanager
def applier_held_by_lock(target: Target) -> Iterator[None]:
    hold, is_held, conflict = (
        ("BEGIN; SELECT * FROM held;", "SELECT 1 FROM pg_locks WHERE relation = 'held'::regclass;", "TRUNCATE held;")
        if POSTGRES
        else ("LOCK TABLES held READ;", "SHOW OPEN TABLES WHERE In_use > 0 AND `Table` = 'held';", "INSERT INTO held VALUES (1);")
    )
    reader = target.platform.client(target.member.address, target.platform.server_port)
    with target.known_as("lagging"), open_session(reader, hold):
        wait_for("the lock", lambda: target.sql(is_held), 30)
        target.platform.sql(target.primary, conflict)
        yield


@contextmanager
def keyless_delete(target: Target) -> Iterator[None]:
    """A replica scans the table for each deleted row."""
    replicas = [Target(target.platform, target.primary, member) for member in target.platform.members if member != target.primary]
    with ExitStack() as states:
        for replica in replicas:
            states.enter_context(replica.known_as("lagging"))
        target.sql(f"CREATE TABLE keyless AS {numbers(5)}; DELETE FROM keyless ORDER BY n DESC; INSERT INTO held VALUES (2);")
        yield
        for replica in replicas:
            wait_for_answer("2", functools.partial(replica.sql, "SELECT n FROM held WHERE n = 2;"))


@contextmanager
def corrupt_page(target: Target) -> Iterator[None]:
    def pages() -> bytes:
        with suppress(OSError, IndexError, StopIteration):
            return file_of_table().read_bytes()
        return b""

    def file_of_table() -> Path:
        return next(Path(f"/proc/{target.member.server()[0]}/cwd").glob("*/paged.ibd"))

    damage = b"y" * 300
    rows = "SELECT count(*) FROM paged;"
    target.platform.sql(
        target.primary, f"CREATE TABLE paged (PRIMARY KEY (n)) AS SELECT n, REPEAT('x', 250) w FROM ({numbers(8)}) a;"
    )
    wait_for("the table", lambda: target.sql(rows) == "8000")
    target.remember()
    # It writes the table's pages, so that the server has no reason to write them again.
    target.sql("FLUSH TABLES paged FOR EXPORT; UNLOCK TABLES;")
    with file_of_table().open("r+b") as file:
        for page in range(20, 24):
            os.pwrite(file.fileno(), damage, page * 16384 + 2000)
    # After a crash, the redo log would rebuild the pages.
    [stopping, *_] = target.member.server()
    os.kill(stopping, signal.SIGTERM)
    # Nobody can know of the damage until it has been read.
    [reading, *_] = wait_for("a restart", lambda: [pid for pid in target.member.server() if pid != stopping], pause=0.1)
    wait_for("a crash", lambda: reading not in target.member.server(), pause=0.1)
    with target.known_as("unfit"):
        wait_for("a reclone", lambda: (now := pages()) and damage not in now)
    wait_for("the repaired table", lambda: target.sql(rows) == "8000")
    yield


def numbers(thousands: int) -> str:
    def digits(count: int) -> str:
        return "(" + " UNION ".join(f"SELECT {digit} d" for digit in range(count)) + ")"

    tables = f"{digits(thousands)} a, {digits(10)} b, {digits(10)} c, {digits(10)} e"
    return f"SELECT a.d * 1000 + b.d * 100 + c.d * 10 + e.d AS n FROM {tables} ORDER BY 1"


def switched_over(target: Target) -> Fault:
    run(*target.platform.ctl("switchover", "--yes"))
    return nullcontext()


@contextmanager
def disk_full(target: Target) -> Iterator[None]:
    filler = target.member.volume() / "filler"
    target.remember()
    try:
        # It keeps what it has allocated when the space runs out.
        assert "No space left" in error_of(lambda: run("fallocate", "--length=1T", filler))
        with target.known_as("full"), target.known_as("unfit"):
            yield
    finally:
        filler.unlink()


@contextmanager
def connections_exhausted(target: Target) -> Iterator[None]:
    client = target.platform.client(target.member.address, target.platform.server_port)
    with target.known_as("crowded"), ExitStack() as sessions:
        for _ in range(int(target.sql("SHOW max_connections;" if POSTGRES else "SELECT @@max_connections;")) + 1):
            sessions.enter_context(open_session(client))

        def is_refused() -> str:
            # A surface's short session may have held a slot.
            sessions.enter_context(open_session(client))
            return error_of(lambda: run(*client, stdin="SELECT 1;"))

        wait_for("a refused connection", is_refused, 60)
        yield


@contextmanager
def repository_unreachable(target: Target) -> Iterator[None]:
    refusal = f"tcp dport {target.platform.repository_port} reject with tcp reset"
    with filtered(target.member, "accept", refusal), target.known_as("without repository"):
        yield


@contextmanager
def strict(platform: Platform) -> Iterator[None]:
    run(*platform.ctl("config", "set", "durability=strict"))
    try:
        yield
    finally:
        wait_for_success("the default", lambda: run(*platform.ctl("config", "set", "durability=sync")), 60)


@contextmanager
def failover_paused(platform: Platform) -> Iterator[None]:
    run(*platform.ctl("pause"))
    try:
        yield
    finally:
        wait_for_success("automatic failover", lambda: run(*platform.ctl("resume")), 60)


def restore_works(platform: Platform) -> None:
    try:
        platform.members[-1].restore()
    except Failed as failure:
        raise AssertionError(f"the backups do not restore: {failure}") from failure


def rollout_waits(platform: Platform) -> None:
    platform.assert_rollout_waits()


REPLICA, REPLICAS, PRIMARY, EVERYONE = "replica", "both replicas", "primary", "every member"
FAMILY = ("mysql", "mariadb")
SHARED_DISK = "the volumes of the test's Kubernetes are directories on this machine's disk"


@dataclass(frozen=True)
class Row:
    whom: str
    fault: Callable[[Target], Fault]
    # A fact of health_truth.py that the fault must make false. Regent repairs the other faults too fast to require one.
    breaks: str = ""
    # The least time under the fault. Long rows outlast the delay of an alert, or reach a failover.
    seconds: int = 3
    engines: tuple[str, ...] = ("postgres", *FAMILY)
    setting: Callable[[Platform], Fault] | None = None
    # It runs at the end of the fault.
    check: Callable[[Platform], None] | None = None
    not_on_kubernetes: str = ""

    @property
    def name(self) -> str:
        words = [self.whom, self.fault.__name__, *([self.setting.__name__] if self.setting else [])]
        return "-".join(words).replace(" ", "_")


TABLE = [
    Row(EVERYONE, nothing),
    Row(REPLICA, database_port_blocked, "streaming", check=rollout_waits),
    Row(REPLICA, peer_port_blocked, "reachable"),
    Row(REPLICA, cut_off, "streaming"),
    Row(REPLICA, frozen, "streaming"),
    Row(REPLICA, lost, "streaming"),
    Row(REPLICA, agent_killed),
    Row(REPLICA, agent_frozen, "reachable"),
    Row(REPLICA, server_killed),
    Row(REPLICA, server_frozen, "streaming"),
    Row(REPLICA, receiver_stopped),
    Row(REPLICA, applier_paused),
    Row(REPLICA, applier_held_by_lock, "fresh"),
    Row(REPLICAS, database_port_blocked, "streaming"),
    Row(REPLICAS, database_port_blocked, "serving", setting=strict),
    Row(REPLICAS, peer_port_blocked, "serving"),
    Row(PRIMARY, keyless_delete, engines=FAMILY),
    Row(PRIMARY, switched_over),
    Row(PRIMARY, connections_exhausted),
    Row(PRIMARY, server_killed),
    Row(PRIMARY, server_frozen, "serving", seconds=8),
    Row(PRIMARY, agent_killed, seconds=16),
    Row(PRIMARY, cut_off, "serving", seconds=8),
    Row(PRIMARY, lost, "serving", setting=failover_paused, check=restore_works),
    Row(EVERYONE, repository_unreachable, "archiving", seconds=21),
    # These come last, because their alert goes on firing. A member that has crashed is passed over for a minute.
    Row(REPLICA, server_crashes_three_times, "promotable", seconds=53),
    Row(REPLICA, corrupt_page, engines=FAMILY),
    Row(PRIMARY, unreplayable_statement, "redundant", engines=FAMILY),
    Row(REPLICA, disk_full, "promotable", not_on_kubernetes=SHARED_DISK),
    Row(PRIMARY, disk_full, "healthy", seconds=8, not_on_kubernetes=SHARED_DISK),
]
ROWS = [row for row in TABLE if ENGINE in row.engines]
