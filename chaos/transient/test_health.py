"""The table of chaos/blackbox/health_table.py on hosts: every surface agrees with the engine's own client."""

from pathlib import Path

import pytest
from client import Client
from cluster import PROGRAMS, SECRET
from commands import error_of, run
from health_judge import watched
from health_table import ROWS, Member, Platform
from host_cluster import SERVER, ClusterWithBackups, started


class HostMember(Member):
    def __init__(self, host):
        self.host, self.name, self.address = host, host.name, host.address

    def pids(self):
        return self.host.pids()

    def inside(self):
        return self.host.inside()

    def lost(self):
        return self.host.lost()

    def frozen(self):
        return self.host.pause()

    def cut_off(self):
        return self.host.net()

    def agent_killed(self):
        return self.host.agent()

    def restore(self):
        run(*self.inside(), PROGRAMS / "regent", "restore", "--drill", "--config", self.host.home / "regent.yaml")

    def volume(self):
        return self.host.volume


class Hosts(Platform):
    def __init__(self, cluster):
        members = [HostMember(host) for host in cluster.hosts]
        super().__init__(members, PROGRAMS, cluster.home / "tls/ca.pem", Path(SECRET), SERVER, cluster.bucket.server_port)
        self.cluster = cluster

    def client(self, address, port):
        return Client(self.cluster.install, port, "app", address).session()

    def admin(self, member):
        return [*member.inside(), *Client(self.cluster.install, SERVER, "regent").session()]

    def assert_rollout_waits(self):
        assert error_of(lambda: run(*self.ctl("restart", "--dry-run")))


@pytest.fixture(scope="module")
def table():
    with started(3, product=ClusterWithBackups) as cluster:
        hosts = Hosts(cluster)
        with watched(hosts, hosts.members[cluster.wait_healthy().number - 1]) as table:
            yield table


@pytest.mark.parametrize("row", ROWS, ids=lambda row: row.name)
def test_every_surface_agrees(table, row):
    table.run(row)
