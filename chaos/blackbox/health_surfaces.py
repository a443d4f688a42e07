"""What each health surface claims, in terms of the facts of health_truth.py."""

import functools
import http.client
import json
import os
import re
import signal
import socket
import ssl
import subprocess
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from typing import Any, NamedTuple

from commands import wait_for
from health_table import API_PORT, READ_ROUTER_PORT, Member, Platform
from health_truth import CLUSTER, IDENTITY, Truth
from workload import Command

LAG_LIMIT = "3s"
ANSWERS = ("reachable", "streaming", "applying", "has_all_data", "promotable", "readable")
CHECKS = {
    "/primary": "primary",
    "/replica": "offered_replica",
    "/replica?replication_state=streaming": "current_replica",
    f"/replica?lag={LAG_LIMIT}": "fresh_replica",
    "/read-only": "offered",
    "/sync": "readable_replica",
    "/readiness": "offered",
    "/health": "running",
}
# Each alert's fact, and the delay that docs/operate/notifications.md gives it.
ALERTS = {
    "no_quorum": ("quorum", 30),
    "not_writable": ("serving", 32),
    "replication_degraded": ("two_copies", 0),
    "replica_unhealthy": ("healthy_replicas", 30),
    "backup_failing": ("archiving", 10),
}


class Claim(NamedTuple):
    surface: str
    subject: str
    fact: str
    # Unknown, and no answer at all, are not green.
    is_green: bool
    # The member whose agent says so. One that is cut off from the others need not know good news.
    source: str = ""
    words: str = ""
    # How much later than other surfaces it turns red by design.
    delay: int = 0
    # It comes from the member's report, so it must not be green without one.
    needs_report: bool = False


Surface = Callable[[], Iterator[Claim]]


def output_of(command: Command, stdin: str = "", seconds: float = 20) -> tuple[bool, str, str]:
    """Whether it succeeded, its stdout and its stderr."""
    try:
        done = subprocess.run(command, input=stdin, capture_output=True, text=True, timeout=seconds)
    except subprocess.TimeoutExpired:
        return False, "", f"no answer in {seconds} s"
    return done.returncode == 0, done.stdout, done.stderr


def request(connection: http.client.HTTPConnection, path: str, token: str = "", body: object = None) -> tuple[int, str]:
    """The status is 0 without an answer."""
    headers = {"Authorization": f"Bearer {token}"} if token else {}
    try:
        connection.request("POST" if body else "GET", path, json.dumps(body) if body else None, headers)
        reply = connection.getresponse()
        return reply.status, reply.read().decode()
    except (OSError, http.client.HTTPException) as error:
        connection.close()
        return 0, str(error)


def parsed(text: str) -> Any:  # noqa: ANN401
    with suppress(ValueError):
        return json.loads(text)
    return {}


@contextmanager
def running(command: Command) -> Iterator[None]:
    with subprocess.Popen(command, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL, process_group=0) as process:
        try:
            yield
        finally:
            # The plugin has started `kubectl port-forward`.
            os.killpg(process.pid, signal.SIGKILL)


def unused_port() -> int:
    with socket.create_server(("127.0.0.1", 0)) as server:
        return int(server.getsockname()[1])


class Surfaces:
    """Those that hosts and Kubernetes share."""

    def __init__(self, platform: Platform, truth: Truth) -> None:
        self.platform, self.truth = platform, truth
        self.asked, self.token = platform.members[-1].name, platform.token.read_text().strip()
        self.tls = ssl.create_default_context(cafile=platform.ca)
        # A pod's certificate has its name, and this machine knows only its address.
        self.tls.check_hostname = False
        self.connections: dict[tuple[str, str], http.client.HTTPSConnection] = {}
        self.firing: dict[str, dict[str, bool]] = {name: {} for name in truth.names}
        self.journal_read = dict.fromkeys(truth.names, 0)

    @contextmanager
    def started(self) -> Iterator[list[Surface]]:
        of_members = (self.health_checks, self.cluster, self.metrics, self.journal, self.router)
        with self._console() as console, self._proxy() as proxy:
            yield [
                *(self.list_text, self.list_json, self.doctor, self.backup_status, self.alerts, console, proxy),
                *(functools.partial(surface, member) for surface in of_members for member in self.platform.members),
            ]

    def list_text(self) -> Iterator[Claim]:
        text = output_of(self.platform.ctl("list"))[1]
        lines = text.splitlines() or [""]
        yield Claim("list: headline", CLUSTER, "serving", ", serving " in lines[0], self.asked, lines[0])
        header = next((line for line in lines if "WHY NOT" in line), "SYNC WHY NOT")
        for name in self.truth.names:
            row = next((line for line in lines if line.startswith(f" {name} ")), "")
            sync, why_not = row[header.index("SYNC") :][:3], row[header.index("WHY NOT") :].strip()
            claim = functools.partial(Claim, source=self.asked, words=" ".join(row.split()), needs_report=name != self.asked)
            yield claim("list: SYNC", name, "current_replica", sync == "yes")
            yield claim("list: WHY NOT", name, "healthy", bool(row) and not why_not and "(unknown)" not in row)

    def list_json(self) -> Iterator[Claim]:
        return self._view("list -o json", output_of(self.platform.ctl("list", "-o", "json"))[1], self.asked)

    def doctor(self) -> Iterator[Claim]:
        findings = parsed(output_of(self.platform.ctl("doctor", "-o", "json", "--timeout=2s"))[1]).get("findings", [])

        def claim(check: str, subject: str, fact: str, green: tuple[str, ...] = ("ok", "warning")) -> Claim:
            found = [one for one in findings if one["check"] == check and subject in (one["member"], CLUSTER)]
            # A check of the cluster may have one more finding, `unknown`, for a member that does not answer.
            statuses = {one["status"] for one in found}
            is_green = not statuses.isdisjoint(green) and "failed" not in statuses
            words = "; ".join(f"{one['status']}: {one['message']}" for one in found)
            return Claim(f"doctor: {check}", subject, fact, is_green, self.asked, words, needs_report=True)

        # It asks the primary's own agent, and says `unknown` without an answer.
        is_unknown = any((one["check"], one["status"]) == ("primary", "unknown") for one in findings)
        yield claim("primary", CLUSTER, "serving_and_heard" if is_unknown else "serving")
        yield claim("failover", CLUSTER, "can_fail_over", green=("ok",))
        yield claim("backups", CLUSTER, "archiving")
        for name in self.truth.names:
            yield claim("members", name, "healthy")
            yield claim("disks", name, "has_space")._replace(needs_report=False)

    def backup_status(self) -> Iterator[Claim]:
        is_green, *output = output_of(self.platform.ctl("backup", "status", "--timeout=2s"))
        words = " ".join(output).strip()
        yield Claim("backup status: exit code", CLUSTER, "archiving", is_green, self.asked, words)
        yield Claim("backup status", CLUSTER, "restorable", "nothing can be restored" not in words, words=words)

    def health_checks(self, member: Member) -> Iterator[Claim]:
        connection, status = http.client.HTTPConnection(member.address, API_PORT, timeout=1), -1
        for path, fact in CHECKS.items():
            # One timeout stands for all requests to a lost member.
            status = status and request(connection, path)[0]
            yield Claim(f"GET {path}", member.name, fact, status == 200, member.name, str(status))
        connection.close()

    def cluster(self, member: Member) -> Iterator[Claim]:
        return self._view("GET /cluster", self._get(member, "/cluster"), member.name)

    def metrics(self, member: Member) -> Iterator[Claim]:
        text = self._get(member, "/metrics")

        def gauge(name: str, label: str = "") -> list[str]:
            return re.findall(rf"(?m)^{name}{{.*{label}.*}} (\S+)$", text)

        def claim(name: str, fact: str, label: str = "") -> Claim:
            return Claim(f"{name} {label}".strip(), member.name, fact, gauge(name, label) == ["1"], member.name)

        yield claim("regent_primary", "primary")
        yield claim("regent_candidate", "healthy")
        for answer in ANSWERS[1:]:
            yield claim("regent_health", answer, f'what="{answer}"')
        # Only the primary and the Raft leader export it.
        for value in gauge("regent_serving"):
            yield Claim("regent_serving", CLUSTER, "serving", value == "1", member.name)

    def journal(self, member: Member) -> Iterator[Claim]:
        for entry in parsed(self._get(member, f"/journal?after={self.journal_read[member.name]}")).get("entries", []):
            self.journal_read[member.name] = max(self.journal_read[member.name], entry["seq"])
            if entry["kind"] == "alert":
                self.firing[member.name][entry["condition"]] = entry["firing"]
        is_quiet = not self.firing[member.name].get("volume_full")
        yield Claim("alert volume_full", member.name, "has_space", is_quiet, member.name)

    def alerts(self) -> Iterator[Claim]:
        for condition, (fact, delay) in ALERTS.items():
            senders = [name for name, firing in self.firing.items() if firing.get(condition)]
            words = f"firing on {senders}"
            yield Claim(f"alert {condition}", CLUSTER, fact, not senders, "".join(senders[:1]), words, delay)

    def router(self, member: Member) -> Iterator[Claim]:
        return self.reads("read router", member.address, READ_ROUTER_PORT, "readable", member.name)

    def reads(self, surface: str, address: str, port: int, fact: str, source: str = "") -> Iterator[Claim]:
        """Opens a session for each replica, and claims the fact of the servers that it reaches."""
        answers = [output_of(self.platform.client(address, port), IDENTITY, 2) for _ in range(2)]
        for name in {self.truth.member_by_identity.get(identity.strip()) for _, identity, _ in answers}:
            if name:
                yield Claim(surface, name, "offered" if name == source else fact, True, source, "a new session went there")
        errors = "".join(error for is_served, _, error in answers if not is_served).strip()
        yield Claim(surface, CLUSTER, "takes_reads", all(is_served for is_served, *_ in answers), source, errors)

    def _get(self, member: Member, path: str) -> str:
        """Connections stay open, because a debug build spends most of its time on TLS handshakes otherwise."""
        key = (member.address, path.partition("?")[0])
        if key not in self.connections:
            self.connections[key] = http.client.HTTPSConnection(member.address, API_PORT, timeout=2, context=self.tls)
        status, body = request(self.connections[key], path, self.token)
        return body if status == 200 else ""

    def _view(self, surface: str, text: str, source: str) -> Iterator[Claim]:
        view = parsed(text)
        serving = view.get("serving", {})
        yield Claim(f"{surface}: serving", CLUSTER, "serving", serving.get("ok", False), source, serving.get("message", ""))
        members = {member["name"]: member for member in view.get("members", [])}
        for name in self.truth.names:
            member = members.get(name, {})
            claim = functools.partial(Claim, source=source, needs_report=name != source)
            for answer in ANSWERS:
                said = member.get("health", {}).get(answer, {})
                # An agent always hears itself.
                fact = "agent" if (answer, name) == ("reachable", source) else answer
                yield claim(f"{surface}: {answer}", name, fact, said.get("ok") is True, words=f"{said} {member.get('why_not')}")
            if "state" in member:
                yield claim(f"{surface}: state", name, "current_replica", member["state"] == "streaming", words=member["state"])

    @contextmanager
    def _console(self) -> Iterator[Surface]:
        port = unused_port()
        connection = http.client.HTTPConnection("127.0.0.1", port, timeout=5)
        with running(self.platform.ctl("console", f"--port={port}")):
            login = wait_for(
                "the console", lambda: parsed(request(connection, "/api/session", body={"token": self.token})[1]), 30
            )
            path = f"/api/members/{self.asked}/cluster"
            yield lambda: self._view("console", request(connection, path, login["session"])[1], self.asked)

    @contextmanager
    def _proxy(self) -> Iterator[Surface]:
        platform, port = self.platform, unused_port()
        login = [f"--agent={','.join(platform.api_addresses())}", f"--cacert={platform.ca}", f"--token-file={platform.token}"]
        ports = [f"--listen=127.0.0.1:{unused_port()}", f"--read-only-listen=127.0.0.1:{port}"]
        with running([*platform.regent(), "proxy", *login, *ports, f"--max-lag={LAG_LIMIT}"]):
            wait_for("the proxy", lambda: output_of(platform.client("127.0.0.1", port), IDENTITY)[0], 60)
            yield lambda: self.reads("proxy", "127.0.0.1", port, "fresh")
