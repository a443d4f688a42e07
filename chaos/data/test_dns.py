"""Agents that restart while DNS is down use the addresses that they resolved before."""

import json
import socket
from contextlib import contextmanager
from pathlib import Path

import pytest
from client import Client
from cluster import Cluster, Member
from commands import run, wait_for, wait_for_success
from machine import WORK, Install, own_network

LOCALHOST = f"127.0.0.1 localhost {socket.gethostname()}\n"
NAMES = LOCALHOST + "".join(f"127.0.0.1 peer{n}.test database{n}.test\n" for n in (1, 2, 3))


class NamedMember(Member):
    def entry(self):
        return super().entry() | {name: f"{name}{self.number}.test:{self.ports[name]}" for name in ("peer", "database")}

    def saved_names(self):
        file = self.home / "agent/dns-cache.json"
        return set(json.loads(file.read_text())) if file.exists() else set()


@contextmanager
def replaced(path, text):
    """Only in the suite's mount namespace."""
    file = WORK / Path(path).name
    file.write_text(text)
    run("mount", "--bind", file, path)
    try:
        yield file
    finally:
        run("umount", "--lazy", path)


@pytest.fixture(scope="module")
def shop():
    install = Install()
    (install.root / "etc/hosts").write_text(NAMES)
    with (
        own_network(),
        replaced("/etc/resolv.conf", "nameserver 127.0.0.1\n"),
        replaced("/etc/hosts", NAMES) as hosts,
        Cluster(3, install, backups=False) as shop,
    ):
        shop.members = [NamedMember(shop, number) for number in (1, 2, 3)]
        shop.first = shop.members[0]
        shop.start().db.sql("CREATE TABLE t (n int)")
        wait_for("two peers and three servers in each cache", lambda: all(len(m.saved_names()) >= 5 for m in shop.members))
        hosts.write_text(LOCALHOST)
        (install.root / "etc/hosts").write_text(LOCALHOST)
        yield shop


@pytest.mark.parametrize("dns", ["refuses", "hangs"])
def test_restarted_agents_rejoin_and_route(shop, dns):
    def view(member):
        return json.loads(run(shop.programs / "regentctl", f"--address=127.0.0.1:{member.ports['api']}", "list", "-o", "json"))

    def restart(member):
        member.replace_agent()
        # A member's own report has an age only after the Raft leader has answered it.
        wait_for("an answered report", lambda: any(m["name"] == member.name and m["age_ms"] for m in view(member)["members"]), 30)
        router = Client(shop.install, member.ports["read_write"])
        wait_for_success("a write through its router", lambda: router.sql("INSERT INTO t VALUES (1)"), 30)
        shop.wait_healthy()

    epoch = view(shop.first)["epoch"]
    with socket.socket(type=socket.SOCK_DGRAM) as server:
        if dns == "hangs":
            server.bind(("127.0.0.1", 53))
        for member in shop.members:
            restart(member)
        assert view(shop.first)["epoch"] == epoch
