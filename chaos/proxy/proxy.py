"""`regent proxy` in front of a test cluster."""

import json
import re
import subprocess
import urllib.request
from pathlib import Path
from typing import Any

from cluster import SECRET, Cluster, Member
from commands import Failed, error_of, wait_for
from machine import directory, free_port

_HTTP = urllib.request.build_opener(urllib.request.ProxyHandler({}))


def get(port: int, path: str) -> str:
    try:
        with _HTTP.open(f"http://127.0.0.1:{port}{path}", timeout=30) as response:
            return str(response.read().decode())
    except OSError as error:
        raise Failed(f"GET {path}: {error}") from error


class Proxy:
    """Runs inside a `with` block. `flags` add to the defaults, or replace those of the same name."""

    def __init__(self, cluster: Cluster, *flags: str | Path) -> None:
        self.port, self.status_port, self.log = free_port(), free_port(), directory() / "log"
        defaults = {
            "--listen": f"127.0.0.1:{self.port}",
            "--status-listen": f"127.0.0.1:{self.status_port}",
            "--agent": ",".join(f"127.0.0.1:{member.ports['api']}" for member in cluster.members),
            "--cacert": cluster.home / "tls/ca.pem",
            "--token-file": SECRET,
            "--name": f"proxy-{self.port}",
        }
        given = {str(flag).partition("=")[0] for flag in flags}
        kept = [f"{name}={value}" for name, value in defaults.items() if name not in given]
        self.command: list[str | Path] = [cluster.programs / "regent", "proxy", *kept, *flags]

    def __enter__(self) -> "Proxy":
        with self.log.open("a") as log:
            self.process = subprocess.Popen(self.command, stdout=log, stderr=log)
        try:
            wait_for("the proxy", self.is_ready, seconds=60, pause=0.05)
        except BaseException:
            self.__exit__()
            raise
        return self

    def __exit__(self, *_: object) -> None:
        # SIGTERM would wait for the transactions that a test has left open.
        self.process.kill()
        self.process.wait(30)

    def is_ready(self) -> bool:
        assert self.process.poll() is None, f"the proxy has exited: {self.log.read_text()}"
        return not error_of(lambda: get(self.status_port, "/readyz"))

    def metric(self, name: str, **labels: str) -> int:
        """The sum of the series that have these labels. The prefix `regent_proxy_` is optional."""
        name, text = "regent_proxy_" + name.removeprefix("regent_proxy_"), get(self.status_port, "/metrics")
        assert name.removesuffix("_total") in text, f"the proxy has no metric {name}"
        series = re.findall(rf"^{name}(\{{.*\}})? (\S+)$", text, re.MULTILINE)
        return sum(int(float(value)) for has, value in series if all(f'{k}="{v}"' in has for k, v in labels.items()))


def last_promotion(member: Member) -> dict[str, Any]:
    """The newest entry of the cluster's history."""
    return dict(json.loads(get(member.ports["api"], "/history"))[-1])


def wait_for_promotion(member: Member, after_epoch: int) -> dict[str, Any]:
    def served() -> dict[str, Any]:
        entry = last_promotion(member)
        return entry if entry["epoch"] > after_epoch and entry["outcome"] == "served" else {}

    return wait_for(f"a primary after epoch {after_epoch}", served, seconds=60, pause=0.05)


def wait_for_replicas(cluster: Cluster) -> dict[str, Any]:
    """Returns the cluster's status once every replica could be promoted."""

    def status() -> dict[str, Any]:
        view = json.loads(cluster.ctl("list", "-o", "json"))
        ready = view["phase"] == "serving" and all(m["server"] == "running" and not m["why_not"] for m in view["members"])
        # The Raft leadership soon leaves a new primary, and the next leader needs each member's report first.
        return view if ready and view["leader"] not in (None, view["primary"]) else {}

    return wait_for("healthy replicas", status, pause=0.1)


def wait_for_sync_set(cluster: Cluster) -> None:
    """A switchover is refused until the replicas have joined it."""
    wait_for("a complete sync set", lambda: all(get(member.ports["api"], "/read-only-sync") for member in cluster.members))


def next_primary(cluster: Cluster, view: dict[str, Any]) -> Member:
    return cluster.members[int(view["primary"]) % len(cluster.members)]


def switch_over(cluster: Cluster, *flags: str) -> dict[str, Any]:
    """Promotes the next member in turn, and returns that entry of the history."""
    before = wait_for_replicas(cluster)
    target = next_primary(cluster, before)
    cluster.ctl("switchover", "--yes", "--to", target.name, *flags)
    entry = wait_for_promotion(target, before["epoch"])
    assert (entry["epoch"], entry["member"], entry["reason"]) == (before["epoch"] + 1, target.number, "switchover"), entry
    return entry
