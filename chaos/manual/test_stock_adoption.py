"""`regent init` adopts servers with configuration files in the styles of public templates and packages. Run by fresh.sh."""

import re
import shlex
from fnmatch import fnmatch
from pathlib import Path

import pytest
from page import DOCS, Page, execute, run
from stock import ENGINE, OLD_UNIT, POSTGRES, SETTINGS, as_local_superuser, as_pairs, file_of

INIT = "regent init --timeout 60s"
TEMPLATES = sorted(Path(__file__).with_name("templates").glob("*.conf" if POSTGRES else "*.cnf"))
FILE = "/etc/postgresql/17/main/conf.d/template.conf" if POSTGRES else f"/etc/mysql/{ENGINE}.conf.d/zz-template.cnf"
CLIENT = (
    "cd /; runuser -u postgres -- psql -h /run/regent/db -AtF $'\\t'"
    if POSTGRES
    else f"{ENGINE} -S /run/regent/db/{ENGINE}.sock {'--skip-ssl' * (ENGINE == 'mariadb')} -NB"
)
# The effects of options that no variable shows.
PROBES = (
    "SELECT 1"
    if POSTGRES
    else "SELECT SYSDATE(6) = NOW(6), @@GLOBAL.time_zone; SELECT name, enabled FROM performance_schema.setup_instruments "
    "WHERE name IN ('stage/sql/starting', 'wait/io/file/sql/binlog') AND enabled = 'YES' AND timed = 'NO'"
)


@pytest.fixture(scope="module", autouse=True)
def old_server():
    Page("start/linux").paste("Install the package")
    # A directory of the machine's image cannot be renamed.
    data = "/var/lib/postgresql" if POSTGRES else "/var/lib/mysql"
    run("db1", f"systemctl stop {OLD_UNIT}; mv {data} {data}.copy; mv {data}.copy {data}; systemctl start {OLD_UNIT}")
    as_local_superuser("db1", "CREATE DATABASE shop")


def configure(text):
    file_of("db1", FILE).write_text(text)
    run("db1", f"systemctl reset-failed; systemctl restart {OLD_UNIT}")


def undo():
    run("db1", "systemctl stop 'regent-*'; regent adopt --undo --only-primary")
    run("db1", "rm -rf /var/lib/regent /run/regent /etc/regent /etc/systemd/system/regent-*.service.d")


@pytest.mark.parametrize("template", TEMPLATES, ids=lambda path: path.stem)
def test_every_change_is_reported(template):
    configure(template.read_text())
    before, probes = as_pairs(as_local_superuser("db1", SETTINGS)), as_local_superuser("db1", PROBES)
    report = run("db1", INIT)
    after = as_pairs(run("db1", f"{CLIENT} <<<{shlex.quote(SETTINGS)}"))
    assert run("db1", f"{CLIENT} <<<{shlex.quote(PROBES)}") == probes
    undo()

    page = (DOCS / "reference/differences.md").read_text()
    known = re.findall(r"`([^`\n]+)`", page[page.index("## Values that only Regent needs") :])
    known += re.findall(r"[a-z_.]+\*?", report)
    changed = {name: (value, after.get(name)) for name, value in before.items() if after.get(name) != value}
    silent = {name: values for name, values in changed.items() if not any(fnmatch(name, entry) for entry in known)}
    assert not silent, str(silent)


@pytest.mark.engines("mysql", "mariadb")
def test_a_server_that_would_not_start_is_not_stopped():
    run("db1", "install -d -o mysql /var/log/gone")
    configure("[mysqld]\nslow_query_log = ON\nslow_query_log_file = /var/log/gone/slow.log\n")
    server = run("db1", f"rm -r /var/log/gone; systemctl show -P MainPID {OLD_UNIT}")
    run("db1", f"! {INIT}", "…would not start…/var/log/gone/slow.log…")
    assert run("db1", f"test ! -e /etc/regent; systemctl show -P MainPID {OLD_UNIT}") == server


@pytest.mark.engines("mysql")
def test_a_routine_keeps_its_temporary_memory_table():
    configure("")
    as_local_superuser("db1", "CREATE PROCEDURE shop.scratch() CREATE TEMPORARY TABLE shop.t (n int) ENGINE=MEMORY")
    as_local_superuser("db1", "CREATE PROCEDURE shop.old() CREATE TEMPORARY TABLE shop.t (n int) ENGINE=MyISAM")
    run("db1", INIT, "…MEMORY stays allowed, for shop.scratch…\n…ask for MyISAM…shop.old…")
    run("db1", f"{CLIENT} <<<'CREATE TABLE shop.kept (n int) ENGINE=MyISAM; SHOW CREATE TABLE shop.kept'", "…ENGINE=InnoDB…")
    run("db1", f"{CLIENT} <<<'CALL shop.scratch(); SHOW CREATE TABLE shop.t'", "…ENGINE=MEMORY…")
    undo()


@pytest.mark.engines("mysql")
def test_a_persisted_value_becomes_a_parameter_and_returns_with_the_undo():
    configure("")
    as_local_superuser("db1", "SET PERSIST max_heap_table_size = 33554432")
    run("db1", INIT)
    run("db1", f"{CLIENT} <<<'SELECT @@max_heap_table_size'", "33554432")
    run("db1", "regentctl config set parameters.max_heap_table_size=67108864 && systemctl restart regent-supervisor regent-agent")
    assert run("db1", f"{CLIENT} <<<'SELECT @@max_heap_table_size'", poll=True) == "67108864"
    undo()
    configure("")
    assert as_local_superuser("db1", "SELECT @@max_heap_table_size; RESET PERSIST") == "33554432"


@pytest.mark.engines("mysql", "mariadb")
def test_a_host_without_the_servers_tmpdir_cannot_join():
    run("db1", "install -d -o mysql /var/lib/mysql-tmp")
    configure("[mysqld]\ntmpdir = /var/lib/mysql-tmp\n")
    join = run("db1", INIT).splitlines()[-1]
    run("db2", f"! {join}", "…tmpdir names …/var/lib/mysql-tmp…")
    undo()


def test_the_old_server_returns_if_the_member_does_not_start():
    configure("")
    drop_in = "/run/systemd/system/regent-supervisor.service.d"
    run("db1", f"mkdir {drop_in}; printf '[Service]\\nInaccessiblePaths=/var/lib/regent/db\\n' >{drop_in}/fail.conf")
    assert f"the adoption is undone, and {OLD_UNIT}.service runs again" in execute("db1", "regent init --timeout 15s").stdout
    assert as_local_superuser("db1", "SELECT 1") == "1"
    run("db1", f"rm -r {drop_in}; {INIT}")
