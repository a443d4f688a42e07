"""An address change, a forgotten mount and a restore with one agent down cause no outage."""

import json
import shutil
import subprocess
from contextlib import contextmanager

import pytest
from cluster import PROGRAMS, Cluster, Member
from commands import error_of, run, wait_for, wait_for_answer
from machine import PASSWORD, USER, Install, directory
from operating import logged, view, wait_in_sync, why_not
from test_doctor import own_network


class Host(Member):
    """Runs the three services separately, as systemd does."""

    def __init__(self, cluster, number):
        super().__init__(cluster, number)
        # Health probes use 127.0.0.1, so a firewall rule can tell them from the probes of other members.
        self.address = self.first_address = "127.0.0.13" if number == 3 else "127.0.0.1"
        self.services = {}

    def entry(self):
        """The other members keep the first address in their files."""
        return super().entry() | self.addresses(self.first_address)

    def addresses(self, host):
        return {name: f"{host}:{self.ports[name]}" for name in ("peer", "api", "database")}

    def write_config(self):
        config, file, tls = json.loads(super().write_config().read_text()), self.home / "host.yaml", self.cluster.home / "tls"
        config["listen"]["host"] = self.address
        config["members"][self.number - 1] |= self.addresses(self.address)
        config["tls"] = {"ca": f"{tls}/ca.pem", "cert": f"{tls}/{self.name}.pem", "key": f"{tls}/{self.name}.key"}
        text = json.dumps(config | {"grace_ms": 10000})
        if not file.exists() or file.read_text() != text:
            file.write_text(text)
        return file

    def start(self, *names):
        install = self.cluster.install
        paths = [f"--socket={self.home}/s", f"--data-dir={self.data}", f"--run-dir={self.home}/run", f"--root={install.root}"]
        supervise = [PROGRAMS / "regent", "supervise", *paths, f"--user={USER}:{USER}", "--", install.server]
        for name in names or ("supervise", "agent", "archive"):
            with (self.home / "log").open("a") as log:
                self.services[name] = subprocess.Popen(
                    supervise if name == "supervise" else self.command(name), stdout=log, stderr=log
                )

    def stop(self):
        for name in ("archive", "agent", "supervise"):
            if service := self.services.pop(name, None):
                service.terminate()
                service.wait(120)

    def kill_agent(self):
        self.services["agent"].kill()
        self.services.pop("agent").wait(30)


def certify(host):
    return run(
        PROGRAMS / "regent", "certs", f"--dir={host.cluster.home}/tls", "--cluster=shop", f"--member={host.number}={host.address}"
    )


@pytest.fixture(scope="module")
def hosts():
    install = Install()
    with own_network(), Cluster(1, install) as shop:
        shop.members = [Host(shop, number) for number in (1, 2, 3)]
        shop.first = shop.members[0]
        for host in shop.members:
            certify(host)
        shop.start().db.sql("CREATE TABLE t (id int PRIMARY KEY)")
        shop.wait_for_base()
        yield shop


@pytest.fixture
def shop(hosts):
    wait_in_sync(hosts)
    if hosts.primary() is not hosts.first:
        hosts.ctl("switchover", "--to=m1", "--yes")
        wait_in_sync(hosts)
    return hosts


@contextmanager
def same_epoch(shop):
    epoch = view(shop)["epoch"]
    yield
    assert view(shop)["epoch"] == epoch


def doctor(shop):
    return error_of(lambda: shop.ctl("doctor"))


def test_an_address_change(shop):
    m3 = shop.members[2]
    m3.address = "127.0.0.23"
    assert "reissued" in certify(m3)
    assert "reissued" not in certify(m3)
    with same_epoch(shop):
        # The mistake: the server keeps listening on the old address.
        m3.kill_agent()
        m3.start("agent")
        wait_for("the new address", lambda: m3.address in view(shop)["members"][2]["database_address"], 60)
        wait_for("a replica", lambda: view(shop)["members"][2]["role"] == "replica", 60)
        for option in ("--dry-run", "--yes", "--force"):
            assert "AddressUnreachable" in error_of(lambda o=option: shop.ctl("switchover", "--to=m3", *{o, "--yes"}))
        wait_for("the cause in the list", lambda: "AddressUnreachable" in shop.ctl("list"), 60)
        assert "AddressUnreachable" in doctor(shop)
        m3.stop()
        m3.start()
        wait_in_sync(shop)
    run("curl", "-sSf", "--noproxy", "*", "--cacert", shop.home / "tls/ca.pem", f"https://{m3.address}:{m3.ports['api']}/cluster")
    shop.ctl("switchover", "--to=m3", "--yes")
    shop.db.sql("INSERT INTO t VALUES (1)")
    assert shop.primary() is m3


def test_a_target_that_becomes_unreachable_is_rolled_back(shop):
    def rule(text):
        syn = f"tcp dport {m3.ports['database']} ip daddr {m3.address} tcp flags syn"
        chain = f"chain input {{ type filter hook input priority 0; {syn} {text}; }}"
        run("nft", f"add table inet closed; delete table inet closed; table inet closed {{ {chain}; }}")

    m3, epoch = shop.members[2], view(shop)["epoch"]
    rule("counter")
    wait_for("a periodic probe, so that none is due", lambda: "packets 2" in run("nft", "list ruleset"), 30)
    # The two probes before the switchover pass.
    rule("numgen inc mod 1000 >= 2 drop")
    url = f"http://127.0.0.1:{shop.first.ports['api']}/switchover"
    run("curl", "-sS", "--fail-with-body", "--noproxy", "*", "--oauth2-bearer", PASSWORD, "--json", '{"to": "m3"}', url)
    wait_for("a new epoch", lambda: view(shop)["epoch"] > epoch, 60)
    run("nft", "delete table inet closed")
    assert shop.primary() is shop.first
    assert "AddressUnreachable" in view(shop)["history"][-1]["why"]


def test_a_missing_mount(shop):
    m2 = shop.members[1]
    point, disk, clones = m2.data.parent, m2.home / "disk", logged(m2, "Recloning the database")

    def reboot(*command):
        m2.stop()
        run(*command)
        m2.start()

    def expect(cause):
        wait_for(cause, lambda: f"the data volume {point} {cause}" in why_not(m2), 60)

    def expect_healthy(row):
        shop.db.sql(f"INSERT INTO t VALUES ({row})")
        wait_for_answer("1", lambda: m2.admin().sql(f"SELECT COUNT(*) FROM t WHERE id = {row}"), 90)
        wait_in_sync(shop)

    m2.stop()
    point.rename(disk)
    reboot("mount", "--bind", disk, directory(m2.home, point.name))
    expect_healthy(2)

    m2.stop()
    run("umount", point)
    m2.start("agent")
    expect("is not mounted")
    m2.start("supervise")
    wait_for("the eviction that would allow a clone", lambda: not view(shop)["members"][1]["in_sync_set"], 90)
    assert "VolumeNotMounted" in shop.ctl("list")
    assert "VolumeNotMounted" in doctor(shop)
    assert not m2.data.exists()

    run("mount", "--bind", disk, point)
    m2.kill_agent()
    m2.start("agent")
    expect("was not mounted when the supervisor started")
    reboot("true")
    expect_healthy(3)

    # A deliberate move to the root disk.
    m2.stop()
    run("umount", point)
    shutil.rmtree(point)
    disk.rename(point)
    reboot("rm", m2.home / "agent/data-mount.json")
    expect_healthy(4)
    assert logged(m2, "Recloning the database") == clones


def test_a_restore_with_one_agent_down(shop):
    m2, at, epoch = shop.members[1], shop.archived(), view(shop)["epoch"]
    shop.ctl("config", "set", "sync.evict_after_ms=600000")
    shop.db.sql("INSERT INTO t VALUES (-1)")
    with same_epoch(shop):
        m2.kill_agent()
        shop.ctl("restore", f"--at={at}", "--member=m3", "--yes", "--no-wait")
        wait_for("the cause in the status", lambda: "needs the position of m2" in shop.ctl("restore", "--status"), 120)
        shop.db.sql("INSERT INTO t VALUES (-2)")
    m2.start("agent")
    wait_for_answer("0", lambda: shop.db.sql("SELECT COUNT(*) FROM t WHERE id < 0"), 120)
    assert view(shop)["epoch"] == epoch + 2, "one switchover and one data swap"

    wait_in_sync(shop)
    shop.ctl("switchover", "--to=m1", "--yes")
    wait_in_sync(shop)
    with same_epoch(shop):
        m2.kill_agent()
        shop.ctl("restore", "--undo", "--yes", "--no-wait")
        wait_for("the cause in the status", lambda: "needs the position of m2" in shop.ctl("restore", "--status"), 60)
    m2.start("agent")
    wait_for_answer("2", lambda: shop.db.sql("SELECT COUNT(*) FROM t WHERE id < 0"), 120)
