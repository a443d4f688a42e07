"""Address rules behind the router and the proxy, tested with the engine's own client.

All addresses belong to one private network namespace, where a client's source address is the one that it connects to.
"""

import json
import re
import subprocess

import pytest
from client import Client
from cluster import PROGRAMS, SECRET, Cluster, Member
from commands import error_of, run, wait_for_answer, wait_for_success
from machine import PASSWORD, POSTGRES, Install, free_port, own_network
from operating import logged
from proxy import Proxy, get

MEMBER, OFFICE, OUTSIDE, OUTSIDE_6 = "10.88.0.1", "10.1.0.9", "10.2.0.9", "fd02::9"
OFFICE_6, ALLOWED = "fd01::9", ["10.1.0.0/16", "fd01::9", "127.0.0.1"]
HOSTS = ["10.1.0.0/16", f"{OFFICE_6}/128", f"{MEMBER}/32"] if POSTGRES else ["10.1.%", OFFICE_6, MEMBER]
RULE = f"line 3 of the client authentication rules ({MEMBER}/32)" if POSTGRES else f"the account 'batch'@'{MEMBER}'"


class Addressed(Member):
    def entry(self):
        return super().entry() | {name: f"{MEMBER}:{self.ports[name]}" for name in ("api", "database")}


@pytest.fixture(scope="module")
def shop():
    install = Install()
    with own_network(), Cluster(1, install, backups=False) as shop:
        for address in (MEMBER, OFFICE, OUTSIDE, OFFICE_6, OUTSIDE_6):
            run("ip", "address", "add", address, "dev", "lo")
        shop.first = shop.members[0] = Addressed(shop, 1)
        ports = shop.first.ports
        ports["read_only"] = free_port()
        # On this socket, IPv4 clients have mapped addresses.
        shop.config["listen"] = {"host": "::"} | {name: ports[name] for name in ("peer", "api", "read_write", "read_only")}
        shop.database["listen"] = "0.0.0.0"
        if POSTGRES:
            rules = [f"host all batch {host} md5" for host in HOSTS]
            shop.database["client_rules"] = "\n".join([*rules, "host all postgres,app all md5"])
            accounts = [f"CREATE USER batch PASSWORD '{PASSWORD}'"]
        else:
            accounts = [f"CREATE USER batch@'{h}' IDENTIFIED BY '{PASSWORD}'; GRANT ALL ON app.* TO batch@'{h}'" for h in HOSTS]
        shop.start().db.sql(";".join(accounts))
        yield shop


def admitted(shop, port, hosts=(OFFICE, OFFICE_6, OUTSIDE, OUTSIDE_6)):
    return [host for host in hosts if not error_of(lambda host=host: Client(shop.install, port, "batch", host).sql("SELECT 1"))]


def warnings(shop):
    command = [PROGRAMS / "regentctl", "doctor", "-ojson", f"-a127.0.0.1:{shop.first.ports['api']}", "--token-file", SECRET]
    findings = json.loads(subprocess.run(command, capture_output=True, timeout=120).stdout)["findings"]
    return [one["message"] for one in findings if one["check"] == "addresses" and one["status"] != "ok"]


def remote_proxy(shop, port, *flags):
    return Proxy(shop, f"--listen=[::]:{port}", f"--agent={MEMBER}:{shop.first.ports['api']}", "--name=web", *flags)


def test_a_bypassed_rule_is_reported(shop):
    port, bypass = free_port(), f"{RULE} admits clients from other addresses through"
    with remote_proxy(shop, port):
        assert admitted(shop, shop.first.ports["database"], [OFFICE, OUTSIDE]) == [OFFICE]
        assert OUTSIDE in admitted(shop, shop.first.ports["read_write"]) and OUTSIDE in admitted(shop, port)
        assert f"warning: {bypass} the router of m1" in shop.first.regent("check")
        assert warnings(shop) == [f"{bypass} the proxy web, the router of m1"]


def test_a_status_read_does_not_expose_the_token(shop):
    command = [PROGRAMS / "regentctl", "list", f"--address={MEMBER}:{shop.first.ports['api']}", "--token-file", SECRET]
    assert "pass --cacert" in run(*command)
    assert "withheld" not in run(*command, "--cacert", shop.home / "tls/ca.pem", "--server-name=regent-m1")
    assert not logged(shop.first, "a token came over plain HTTP")
    assert "withheld" not in run(*command, "--token-without-tls")


@pytest.mark.engines("postgres")
def test_a_client_that_has_not_logged_in_reads_no_foreign_error(shop):
    token = shop.home / "planted_token"
    token.write_text(PASSWORD)
    with Proxy(shop, f"--token-file={token}") as proxy:
        token.unlink()
        error = error_of(lambda: Client(shop.install, proxy.port, "app").sql("SELECT 1"))
        assert "no agent can check the password" in error and "planted_token" not in error
        assert "planted_token" in proxy.log.read_text()


def test_invalid_allow_lists_are_rejected(shop, monkeypatch):
    for networks, message in ((["10.1.2.3/16"], "has host bits"), (["db1"], "is not an IP address"), ([], "at least one")):
        monkeypatch.setitem(shop.config, "router_allow", networks)
        assert message in error_of(lambda: shop.first.regent("check"))
    assert "is not an IP address" in error_of(lambda: run("timeout", "30", *Proxy(shop).command, env={"REGENT_PROXY_ALLOW": ""}))


def test_the_proxy_admits_only_its_allow_list(shop):
    port = free_port()
    with remote_proxy(shop, port, f"--allow={','.join(ALLOWED)}") as proxy:
        assert admitted(shop, port) == [OFFICE, OFFICE_6]
        assert proxy.metric("denied_connections_total") >= 2
        assert proxy.log.read_text().count("outside the allow list") == 1
        wait_for_answer(False, lambda: "the proxy" in str(warnings(shop)), 30)


def test_the_router_admits_only_its_allow_list(shop):
    shop.config["router_allow"] = ALLOWED
    assert "the router" not in shop.first.regent("check")
    shop.restart()
    wait_for_success("the read-only port", lambda: Client(shop.install, shop.first.ports["read_only"]).sql("SELECT 1"))
    for port in ("read_write", "read_only"):
        assert admitted(shop, shop.first.ports[port]) == [OFFICE, OFFICE_6]
    refused = re.findall(r'reason="not_allowed"\S* (\d+)', get(shop.first.ports["api"], "/metrics"))
    assert [int(count) >= 2 for count in refused] == [True, True]
    assert logged(shop.first, "outside the allow list") == 1
    assert warnings(shop) == []


@pytest.mark.engines("mysql", "mariadb")
def test_a_locked_account_that_the_router_evades_is_reported(shop):
    shop.db.sql("CREATE USER app@'10.1.5.%' ACCOUNT LOCK; CREATE ROLE batch")
    assert warnings(shop) == ["the account 'app'@'10.1.5.%' does not apply to clients that connect through the router of m1"]
