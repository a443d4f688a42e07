"""Roles, the audit log, notifications and the SLA report on a real cluster, through regentctl and curl."""

import csv
import itertools
import json
import socket
import time
from datetime import UTC, datetime

from commands import error_of, run, step, wait_for
from fixtures import kill_member, kill_server
from workload import Writer, writing

OPERATE = ["switchover", "pause", "resume", "backups", "verify", "notifications/test"]
ADMIN = ["switchover?take_over", "failover", "restore", "recover", "reinitialize", "passwords", "hand-over", "take-back", "cut"]
ADMIN += ["journal"]


def status(cluster, token, method, path, body="{}"):
    url = f"http://127.0.0.1:{cluster.first.ports['api']}/{path}"
    login = ["--oauth2-bearer", token] if token else []
    return int(
        run("curl", "-s", "--noproxy", "*", "-m20", "-o/dev/null", "-w%{http_code}", *login, "-X", method, "-d", body, url)
    )


def wait_for_entry(cluster, *args, **fields):
    def matching():
        return [entry for entry in cluster.read("audit", *args)["entries"] if fields.items() <= entry.items()]

    return wait_for(f"the entry {fields}", matching, 30)[-1]


def test_a_change_and_a_refusal_have_their_author(cluster):
    assert "needs operate" in error_of(lambda: run(*cluster.command_as("auditor", "pause")))
    assert not cluster.read("list")["paused"]
    for command in ("pause", "resume"):
        run(*cluster.command_as("on-call", command))
    assert status(cluster, "wrong", "POST", "pause") == 401
    for actor, result in (("auditor", 403), ("on-call", 200), (None, 401)):
        wait_for_entry(cluster, actor=actor, status=result, action="POST /pause", address="127.0.0.1")
    rows = csv.DictReader(cluster.ctl("audit", "--csv").splitlines())
    assert [row["event"] for row in rows if row["actor"] == "on-call"] == ["POST /pause: accepted", "POST /resume: accepted"]


def test_each_role_is_refused_what_is_above_it(cluster):
    admin = [("POST", path) for path in ADMIN] + [("PATCH", "config"), ("PUT", "log-level"), ("DELETE", "members/m3")]
    for user, requests in (("on-call", admin), ("auditor", admin + [("POST", path) for path in OPERATE])):
        assert {status(cluster, cluster.tokens[user], *request) for request in requests} == {403}
    for path in ("journal", "endpoints", "notifications", "whoami"):
        assert [status(cluster, token, "GET", path) for token in ("", cluster.tokens["auditor"])] == [401, 200]


def test_a_wrong_token_gets_the_public_status_and_is_recorded(cluster):
    assert [status(cluster, "", "GET", "history"), status(cluster, "wrong", "GET", "cluster")] == [200, 200]
    wait_for_entry(cluster, actor=None, status=401, action="GET /cluster")
    assert "GET /history" not in cluster.ctl("audit")


def test_a_revoked_token_ends_at_once(cluster):
    token = cluster.token("create", "guest")
    assert status(cluster, token, "GET", "journal") == 200
    cluster.token("revoke", "guest")
    assert status(cluster, token, "GET", "journal") == 401


def test_the_journal_has_no_password(cluster):
    assert status(cluster, cluster.tokens["dba"], "POST", "passwords", '{"account": "app", "password": 918273645546}') == 422
    wait_for_entry(cluster, action="POST /passwords", status=422)
    assert "918273645546" not in "".join(file.read_text() for file in cluster.first.home.glob("agent/journal/*.jsonl"))


def test_every_member_reaches_every_target(cluster, receiver):
    run(*cluster.command_as("on-call", "notifications", "test"))
    assert {event["data"]["member"] for event in receiver.events() if event["type"] == "test"} == {"m1", "m2", "m3"}
    texts = [json.loads(each.body)["text"] for each in receiver.accepted if each.path == "/slack"]
    assert sum("requested by on-call" in text for text in texts) == 3


def test_a_hung_receiver_holds_up_no_other(cluster, receiver):
    url = (cluster.home / "slack").read_text()
    with socket.create_server(("127.0.0.1", 0)) as hung:
        (cluster.home / "slack").write_text(f"http://127.0.0.1:{hung.getsockname()[1]}/secret-path")
        primary, killed = cluster.primary(), time.time()
        kill_server(primary)
        step(f"failover notified after {receiver.wait_for('promotion', former=primary.name)['received'] - killed:.1f} s")
        failing = wait_for("a failing target", lambda: error_of(lambda: cluster.ctl("notifications", "status")), 60)
        assert "slack" in failing and "secret-path" not in failing
    (cluster.home / "slack").write_text(url)
    wait_for("the late message", lambda: any(each.path == "/slack" and b"replaced" in each.body for each in receiver.accepted))
    cluster.wait_healthy()


def lose_quorum(cluster, receiver):
    """The survivor dies too before its notification is accepted."""
    receiver.is_up = False
    for member in cluster.members[1:]:
        kill_member(member)
    waiting = wait_for("a refused message", lambda: [each for each in receiver.refused if b"by m1" in each.body], 90)[0]
    wait_for_entry(cluster, condition="no_quorum", firing=True)
    assert [missing["member"] for missing in cluster.read("report")["missing"]] == ["m2", "m3"]
    wait_for("a long outage", lambda: cluster.read("report")["outages"][-1]["duration_ms"] > 25_000, 90)
    kill_member(cluster.first)
    receiver.is_up = True
    cluster.start()
    receiver.wait_for("alert.resolved", condition="no_quorum", member="m1")
    receiver.wait_for("alert.firing", condition="no_quorum", member="m1")
    assert waiting.headers["webhook-id"] in [each.headers["webhook-id"] for each in receiver.accepted]


def test_reported_downtime_is_the_clients(cluster, receiver):
    cluster.db.sql(Writer.TABLE)
    with writing(cluster.db.session, cluster.db.sql) as writer:
        start = datetime.now(UTC).isoformat()
        cluster.ctl("switchover", "--yes")
        receiver.wait_for("promotion", reason="switchover")
        cluster.wait_healthy()
        lose_quorum(cluster, receiver)
        writer.wait_for_progress()
        report = cluster.read("report", "--from", start)
    gaps = [later - earlier for (_, earlier), (_, later) in itertools.pairwise(writer.answers)]
    seen, reported = sum(gap for gap in gaps if gap > 0.5), report["downtime_ms"] / 1000
    step(f"downtime: {seen:.1f} s for the client, {reported:.1f} s in the report\n{cluster.ctl('report')}")
    assert abs(seen - reported) < 10
    assert {"switchover", "no_quorum"} <= {outage["cause"] for outage in report["outages"]}


def test_the_archived_journal_outlives_all_members(cluster):
    run(*cluster.command_as("dba", "resume"))
    request = wait_for_entry(cluster, actor="dba", action="POST /resume", status=200)
    archive = cluster.home / "journal.jsonl"
    wait_for("the upload", lambda: str(request["seq"]) in run(*cluster.first.command("journal")), 90, pause=2)
    print(cluster.ctl("audit"))
    for member in cluster.members:
        kill_member(member)
    archive.write_text(run(*cluster.first.command("journal"), quiet=True))
    assert request in cluster.read("audit", "--archive", str(archive))["entries"]
