"""An API token changes only the parameters and accounts that are known to grant nothing."""

from fnmatch import fnmatch

import pytest
import server_parameters
from client import Client
from cluster import PROGRAMS, SECRET, Cluster
from commands import error_of, run
from machine import ENGINE, POSTGRES, VERSIONS, Install
from relay import Relay

GRANTING = {
    "postgres": [
        "lo_compat_privileges=on",
        "Session-Replication-Role=replica",
        "plperl.on_init=1",
        "dblink.unknown=1",
        "own.command=id",
    ],
    "mysql": ["mandatory_roles=regent_clone", "LOOSE-activate-all-roles-on-login=ON", "mandatory_r=root", "log_raw=ON"],
    "mariadb": ["loose_proxy_protocol_networks=localhost", "loose_plugin_maturity=unknown", "slave_run_triggers_for_rbr=YES"],
}[ENGINE]
HARMLESS = (
    ["work_mem=8MB", "TimeZone=Europe/Berlin", "app.tenant=7", "auto_explain.log_min_duration=1s", "log_line_prefix=%m [%p] "]
    if POSTGRES
    else ["long-query-time=0.5", "loose_max_connections=99", "default_time_zone=+01:00", "sql_mode=ANSI,TRADITIONAL"]
)
UNUSUAL = {
    "postgres": ["pg_read_all_data", "EXECUTE ON FUNCTION pg_read_file(text)", "SET ON PARAMETER session_preload_libraries"],
    "mysql": ["ALL ON *.*", "SYSTEM_VARIABLES_ADMIN ON *.*", "ROLE_ADMIN ON *.*", "SELECT ON *.*", "UPDATE ON `my%`.*"],
    "mariadb": ["ALL ON *.*", "SET USER ON *.*", "UPDATE (Priv) ON mysql.global_priv", "UPDATE ON `my%`.*"],
}[ENGINE]


@pytest.fixture(scope="module")
def shop():
    with Cluster(backups=False) as cluster:
        yield cluster.start()


@pytest.mark.parametrize("version", VERSIONS)
def test_every_parameter_of_the_server_is_classified(version):
    patterns = server_parameters.classified()
    names = server_parameters.of_server(Install(version))
    assert "max_connections" in names
    assert {name for name in names - patterns if not any(fnmatch(name, pattern) for pattern in patterns)} == set()


@pytest.mark.engines("mysql")
def test_init_connect_may_set_exactly_what_every_account_may(shop):
    def is_restricted(name):
        app = Client(shop.install, shop.first.ports["database"], "app")
        return "ERROR 1227" in error_of(lambda: app.sql(f"SET SESSION {name} = @@{name}; SET SESSION {name} = 1"))

    def refusal(names):
        other = Cluster(backups=False)
        other.database["server_settings"]["init_connect"] = "SET " + ", ".join(f"{name} = 1" for name in names)
        return error_of(lambda: run(*other.first.command("check")))

    names = shop.db.lines(
        "SELECT variable_name FROM performance_schema.variables_by_thread WHERE thread_id = ps_current_thread_id()"
    )
    restricted = list(filter(is_restricted, names))
    assert "sql_log_bin" in restricted
    assert [name for name in restricted if "would lock them out" not in refusal([name])] == []
    assert refusal(set(names) - set(restricted)) == "", restricted


@pytest.mark.parametrize("assignment", GRANTING)
def test_a_parameter_that_may_grant_something_needs_the_host_proof(shop, assignment):
    before = shop.ctl("config", "export")
    assert "--admin-password-file [HostAccessNeeded]" in error_of(lambda: shop.ctl("config", "set", f"parameters.{assignment}"))
    assert shop.ctl("config", "export") == before


def test_ordinary_parameters_need_only_a_token(shop):
    assert "applied" in shop.ctl("config", "set", *(f"parameters.{assignment}" for assignment in HARMLESS))


def test_a_token_does_not_remove_a_restriction(shop):
    key, value = ("parameters.log_file_mode", "0600") if POSTGRES else ("parameters.disconnect_on_expired_password", "ON")
    shop.ctl("config", "set", f"{key}={value}", f"--admin-password-file={SECRET}")
    assert "HostAccessNeeded" in error_of(lambda: shop.ctl("config", "unset", key))


def test_an_intercepted_request_with_the_host_proof_cannot_be_replayed(shop):
    key, value = ("parameters.log_file_mode", "0640") if POSTGRES else ("parameters.disconnect_on_expired_password", "OFF")
    port, requests = shop.first.ports["api"], []

    def record(request):
        requests.append(request)
        return request.send(port)

    with Relay(record) as relay:
        ctl = (PROGRAMS / "regentctl", f"--address={relay.address}", f"--token-file={SECRET}")
        run(*ctl, "config", "set", f"{key}={value}", f"--admin-password-file={SECRET}")
        relay.shutdown()
    shop.ctl("config", "unset", key, f"--admin-password-file={SECRET}")
    [signed] = [request for request in requests if b"host_proof" in request.body]
    assert b"HostAccessNeeded" in signed.send(port).body


def change_password(shop, user):
    return error_of(lambda: shop.ctl("passwords", "change", user, "--file", str(shop.home / user), "--now", "--yes"))


def user_with_nested_roles(shop, name, privilege):
    roles = f"CREATE ROLE {name}_inner; CREATE ROLE {name}_outer; CREATE USER {name};"
    if not POSTGRES:
        roles += f"ALTER USER {name} IDENTIFIED BY 'first';"
    grants = f"GRANT {privilege} TO {name}_inner; GRANT {name}_inner TO {name}_outer; GRANT {name}_outer TO {name}"
    shop.first.admin().sql(roles + grants)
    return name


@pytest.mark.parametrize("number", range(len(UNUSUAL)), ids=UNUSUAL)
def test_a_token_does_not_take_over_an_account_through_nested_roles(shop, number):
    assert "administrative privileges" in change_password(shop, user_with_nested_roles(shop, f"dba{number}", UNUSUAL[number]))


def test_a_token_changes_the_password_of_an_ordinary_account(shop):
    privilege = "pg_monitor" if POSTGRES else "ALL ON app.*"
    assert change_password(shop, user_with_nested_roles(shop, "clerk", privilege)) == ""


@pytest.mark.engines("mysql", "mariadb")
def test_the_roles_of_everyone_count(shop):
    user, admin = (user_with_nested_roles(shop, "anyone", "SELECT ON app.*"), shop.first.admin())
    admin.sql("CREATE ROLE everyone; GRANT FILE ON *.* TO everyone")
    admin.sql("GRANT everyone TO PUBLIC" if ENGINE == "mariadb" else "SET GLOBAL mandatory_roles = '`everyone`@`%`'")
    assert "administrative privileges (FILE ON *.*)" in change_password(shop, user)
