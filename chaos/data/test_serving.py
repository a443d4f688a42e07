"""`regentctl`, the API and the metrics say "serving" only if a write would succeed, and name the cause otherwise."""

import json
import re
import subprocess

import pytest
from cluster import PROGRAMS, Cluster
from commands import run, wait_for_answer
from machine import ENGINE, USER, Install, own_network


@pytest.fixture
def shop(request):
    install = Install()
    with own_network(), Cluster(getattr(request, "param", 3), install, backups=False) as shop:
        shop.start().db.sql("CREATE TABLE t (n int)")
        yield shop


def get(member, path):
    return run("curl", "-sSf", "--noproxy", "*", f"http://127.0.0.1:{member.ports['api']}{path}")


def ctl(member, *args):
    command = [PROGRAMS / "regentctl", f"--address=127.0.0.1:{member.ports['api']}", "--output=json", *args]
    done = subprocess.run(command, capture_output=True, text=True, timeout=120)
    return done.returncode, json.loads(done.stdout)


def expect(members, reason):
    """Waits until every interface of each member gives this reason, which is empty while the cluster serves."""

    def verdicts():
        metrics = "".join(get(member, "/metrics") for member in members)
        lists = [ctl(member, "list", "--serving") for member in members]
        finding = next(one for one in ctl(members[0], "doctor")[1]["findings"] if one["check"] == "primary")
        return {
            "list": {(code, view["serving"]["reason"]) for code, view in lists},
            "api": {json.loads(get(member, "/cluster"))["serving"]["reason"] for member in members},
            "gauge": set(re.findall(r"(?m)^regent_serving\S* (\d)", metrics)),
            "label": set(re.findall(r'(?m)^regent_not_serving\S*reason="(\w+)"', metrics)) or {""},
            "doctor": (finding["status"], reason in finding["message"]),
        }

    code, gauge, status = (1, "0", "failed") if reason else (0, "1", "ok")
    expected = {"list": {(code, reason)}, "api": {reason}, "gauge": {gauge}, "label": {reason}, "doctor": (status, True)}
    wait_for_answer(expected, verdicts, 90)


def reject(*ports):
    rule = f"tcp dport {{ {', '.join(map(str, ports))} }} reject with tcp reset"
    run("nft", f"table inet cut {{ chain input {{ type filter hook input priority 0; {rule}; }}; }}")


def test_quorum_loss(shop):
    expect(shop.members, "")
    reject(*(member.ports["peer"] for member in shop.members))
    expect(shop.members, "QuorumLost")
    listed = shop.ctl("list")
    assert "NOT SERVING" in listed and "regentctl recover" in listed
    run("nft", "delete table inet cut")
    expect(shop.members, "")
    shop.db.sql("INSERT INTO t VALUES (1)")


def test_strict_commits_without_replicas(shop):
    shop.ctl("config", "set", "durability=strict")
    primary = shop.primary()
    # The agents run as root, so their probes and routers still get through.
    rule = f"meta skuid {USER} tcp dport {primary.ports['database']} {'reject with tcp reset' if ENGINE == 'mariadb' else 'drop'}"
    expect(shop.members, "")
    run("nft", f"table inet cut {{ chain output {{ type filter hook output priority 0; {rule}; }}; }}")
    if ENGINE == "mariadb":
        # Its commit returns if a replica reports that it has received it, so no data may get through.
        expect(shop.members, "CommitsWaiting")
    with subprocess.Popen(shop.db.session(), stdin=subprocess.PIPE, text=True) as writer:
        try:
            writer.stdin.write("INSERT INTO t VALUES (1);\n")
            writer.stdin.close()
            expect(shop.members, "CommitsWaiting")
            assert writer.poll() is None
        finally:
            run("nft", "delete table inet cut")
        assert writer.wait(120) == 0
    expect(shop.members, "")


@pytest.mark.parametrize("shop", [1], indirect=True)
def test_a_single_member_serves(shop):
    expect(shop.members, "")
