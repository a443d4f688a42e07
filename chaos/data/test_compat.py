"""The commands, HTTP API and metrics keep the contracts that were recorded from the releases (CONTRIBUTING.md)."""

import http.client
import json
import os
import subprocess
from contextlib import closing
from pathlib import Path

import contract
import observe
import releases
from cluster import PROGRAMS, SECRET, Cluster
from commands import wait_for_answer, wait_for_success

HEALTH = """/ /primary /leader /master /read-write /replica /read-only /sync /synchronous /quorum /async /asynchronous
    /read-only-sync /standby-leader /health /liveness /livez /readiness /readyz /replica?lag=1min /replica?lag=x"""
STATUS = """/patroni /cluster /history /config /metrics /backups /restore /site /whoami /endpoints /notifications /unknown
    /configuration /restart /warming /proxies /unlogged-tables /fencing /virtual-ip /address-rules"""
# Each of these is a dry run, is refused, or changes nothing.
CHANGES = [
    ("POST /switchover?dry_run", '{"to": "REPLICA"}'),
    ("POST /switchover", '{"candidate": "REPLICA", "leader": "REPLICA"}'),
    ("POST /switchover", "{"),
    ("POST /failover?dry_run", '{"to": "REPLICA", "allow_data_loss": true}'),
    ("POST /resume", ""),
    ("PATCH /config", '{"durability": "sync"}'),
    ("PATCH /config", '{"durability": "unknown"}'),
    ("PUT /log-level", "info"),
    ("POST /reinitialize", '{"member": "unknown"}'),
    ("POST /verify", '{"member": "unknown"}'),
    ("DELETE /members/REPLICA?dry_run", ""),
    *((f"POST /{path}", "{") for path in ("passwords", "recover", "restore", "cut", "hand-over", "take-back")),
    *((f"POST /{path}", "{") for path in ("configuration", "restart", "fencing", "kill", "objects", "sql", "stop", "start")),
]
# Since 0.2.0, new clusters derive these from stall_tolerance_ms (CHANGELOG.md). Existing clusters keep their values.
CHANGED_DEFAULTS = {"health_budget_ms=1500", "lease_ms=3000", "rpc_timeout_ms=300"}
COMMANDS = ["list", "history", "config show", "backup list", "backup status", "switchover --dry-run", "switchover --to x", "x"]
COMMANDS += ["config history", "fencing", "warming", "list --serving", "stop --dry-run", "member list"]


def send(member, request, body="", token=""):
    with closing(http.client.HTTPConnection("127.0.0.1", member.ports["api"], timeout=60)) as connection:
        connection.request(*request.split(), body, {"Authorization": f"Bearer {token}"} if token else {})
        reply = connection.getresponse()
        return reply.status, reply.read().decode()


def observe_cluster(cluster):
    primary, token = cluster.primary(), Path(SECRET).read_text().strip()
    replica = next(member for member in cluster.members if member is not primary)
    found = observe.metrics("".join(send(member, "GET /metrics")[1] for member in cluster.members))
    for path in HEALTH.split():
        found[f"GET {path}"] = {f"primary {send(primary, f'GET {path}')[0]}", f"replica {send(replica, f'GET {path}')[0]}"}
    for template in [*((f"GET {path}", "") for path in STATUS.split()), *CHANGES]:
        request = [text.replace("REPLICA", replica.name) for text in template]
        anonymous, (status, body) = send(primary, *request)[0], send(primary, *request, token)
        found[" ".join(template).strip()] = {f"status {status}", f"anonymous {anonymous}"} | observe.body(body)
        assert cluster.primary() is primary, f"{template} changed the primary"
    settings = json.loads(send(primary, "GET /config", token=token)[1])
    found["default settings"] = {f"{name}={json.dumps(value)}" for name, value in settings.items()}
    regentctl = [PROGRAMS / "regentctl", f"--address=127.0.0.1:{primary.ports['api']}", f"--token-file={SECRET}", "--output=json"]
    for command in COMMANDS:
        done = subprocess.run([*regentctl, *command.split()], input="", capture_output=True, text=True, timeout=120)
        found[f"$ regentctl {command}"] = {f"exit {done.returncode}"} | observe.body(done.stdout)
    return found


def recorded(commit):
    found = contract.load(releases.recording(commit))
    found["default settings"] -= CHANGED_DEFAULTS if commit == "0207943d" else set()
    return found


def breaks(current):
    return [f"{commit}: {line}" for commit in releases.since("0207943d") for line in contract.breaks(recorded(commit), current)]


def test_released_contract_holds():
    commands = observe.commands(PROGRAMS, ["regent"]) | observe.commands(PROGRAMS, ["regentctl"])
    with Cluster(members=3) as cluster:
        cluster.start().wait_for_base()
        wait_for_success("a possible switchover", lambda: cluster.ctl("switchover", "--dry-run"))
        cluster.ctl("switchover", "--yes")
        cluster.wait_healthy()
        cluster.archived()
        if os.environ.get("RECORD"):
            # Only what every recorded run shows is a contract. The rest depends on the engine or on timing.
            found, file = commands | observe_cluster(cluster), releases.recording(releases.PREVIOUS)
            contract.save(file, contract.common(contract.load(file), found) if file.exists() else found)
        # Backup status and its metrics reach the agents some seconds after the backup.
        wait_for_answer("", lambda: "; ".join(breaks(commands | observe_cluster(cluster))), seconds=60)
