"""Debian's applications, tools and packages on a cluster, with a plain server as the control. Run by fresh.sh."""

import re
import shlex
from fnmatch import fnmatch

import pytest
from hosts import succeeds
from page import DOCS, Page, execute, run
from stock import (
    ENGINE,
    OLD_UNIT,
    PASSWORD,
    PORT,
    POSTGRES,
    SETTINGS,
    Server,
    as_local_superuser,
    as_pairs,
    file_of,
    start_tools_host,
)

CLUSTER, PLAIN = Server("db3", 6001), Server("db3", PORT)
MEMBERS = ("db1", "db2")
SERVER = {"postgres": "postgres", "mysql": "mysqld", "mariadb": "mariadbd"}[ENGINE]
TOOLS = Page("operate/dba-tools")
MEDIAWIKI = "php /usr/share/mediawiki/maintenance/run.php"
WORDPRESS = """define('WP_INSTALLING', true); $_SERVER['HTTP_HOST'] = '{site}'; require '/usr/share/wordpress/wp-load.php';
require ABSPATH . 'wp-admin/includes/upgrade.php'; add_filter('pre_wp_mail', '__return_true');"""


def open_the_plain_server():
    if POSTGRES:
        as_local_superuser("db3", f"CREATE USER dba SUPERUSER PASSWORD '{PASSWORD}'; ALTER SYSTEM SET listen_addresses = '*'")
        run("db3", "echo 'host all all all scram-sha-256' >>/etc/postgresql/17/main/pg_hba.conf")
    else:
        as_local_superuser("db3", f"CREATE USER dba IDENTIFIED BY '{PASSWORD}'; GRANT ALL ON *.* TO dba WITH GRANT OPTION")
        run("db3", "printf '[mysqld]\\nbind-address=0.0.0.0\\n' >>/etc/mysql/my.cnf")
    run("db3", f"systemctl restart {OLD_UNIT}")


@pytest.fixture(scope="module", autouse=True)
def cluster():
    start_tools_host()
    open_the_plain_server()
    Page("start/linux").paste("Install the package")
    if ENGINE == "mariadb":
        # Debian's stable release has no profile yet.
        file_of("db1", "/etc/apparmor.d/mariadbd").write_bytes(file_of("tools", "/etc/apparmor.d/mariadbd").read_bytes())
    if POSTGRES:
        run("db1", "! regent init --locale de_DE.UTF-8", "…lacks the locale de_DE.UTF-8…")
    join = run("db1", "regent init --cluster shop --cache-mb 128" + " --locale en-US" * POSTGRES).splitlines()[-1]
    run("db2", f"{join} --cache-mb 128")
    run("db3", f"{join} --witness")
    TOOLS.paste("An account on PostgreSQL" if POSTGRES else f"An account on {'MySQL' if ENGINE == 'mysql' else 'MariaDB'}",
                values={"YOUR_PASSWORD": PASSWORD})  # fmt: skip


def wait_in_sync():
    run("db3", "for id in 1 2; do curl -fso /dev/null http://db$id:8008/read-only-sync; done", poll=True)


def primary():
    return next(host for host in MEMBERS if succeeds("db3", f"curl -fso /dev/null http://{host}:8008/primary"))


def switch_over():
    wait_in_sync()
    run("db1", "regentctl switchover --yes")
    wait_in_sync()


def crash():
    wait_in_sync()
    old = primary()
    run(old, f"pkill -KILL --oldest --exact {SERVER}")
    run("db3", f"curl -fso /dev/null http://{next(host for host in MEMBERS if host != old)}:8008/primary", poll=True)
    wait_in_sync()


def privileges(grants):
    return {name.strip() for line in grants.splitlines() if " ON *.* " in line for name in line[6:].split(" ON ")[0].split(",")}


def test_each_difference_is_on_the_page():
    listed = re.findall(r"`([^`\n]+)`", (DOCS / "reference/differences.md").read_text())
    plain, own = as_pairs(PLAIN.sql(SETTINGS)), as_pairs(CLUSTER.sql(SETTINGS))
    different = {name: (plain.get(name), own.get(name)) for name in plain | own if plain.get(name) != own.get(name)}
    if not POSTGRES:
        everything = {line.split("\t")[0].upper() for line in PLAIN.sql("SHOW PRIVILEGES").splitlines()}
        roots = privileges(run("db1", "regentctl sql <<<'SHOW GRANTS' | sed 1d"))
        different |= dict.fromkeys(everything - roots - {"USAGE", "GRANT OPTION", "PROXY"}, "root lacks it")
    missing = {name: values for name, values in different.items() if not any(fnmatch(name, entry) for entry in listed)}
    assert not missing, "\n".join(f"| `{name}` | {values} |" for name, values in sorted(missing.items()))


def install_applications(server, site):
    login = f"--dbserver {server.host}:{server.port} --dbuser dba --dbpass {PASSWORD}"
    kind = f"--dbtype postgres --dbserver {server.host} --dbport {server.port} --dbuser dba --dbpass {PASSWORD}"
    options = f"{kind if POSTGRES else login} --dbname wiki --confpath /root/{site} --pass {PASSWORD} --server http://{site}"
    server.sql("CREATE DATABASE wiki; CREATE DATABASE blog")
    run("tools", f"mkdir {site}; {MEDIAWIKI} install {options} Wiki Admin")
    if not POSTGRES:
        values = {"DB_NAME": "blog", "DB_USER": "dba", "DB_PASSWORD": PASSWORD, "DB_HOST": f"{server.host}:{server.port}"}
        text = "".join(f"define('{name}', '{value}');" for name, value in values.items())
        file_of("tools", f"/etc/wordpress/config-{site}.php").write_text(f"<?php {text}")
        wordpress(site, f"wp_install('Blog', 'admin', 'admin@example.org', false, '', '{PASSWORD}');")


def wordpress(site, code):
    return run("tools", f"php -d display_errors=0 -d log_errors=0 -r {shlex.quote(WORDPRESS.format(site=site) + code)}")


def publish(site, title):
    run("tools", f"echo 'Grüße from {title}' | {MEDIAWIKI} edit --conf /root/{site}/LocalSettings.php {title}")
    if not POSTGRES:
        wordpress(site, f"wp_insert_post(['post_title' => '{title}', 'post_content' => 'Grüße', 'post_status' => 'publish']);")


def published(site, titles):
    pages = [run("tools", f"{MEDIAWIKI} getText --conf /root/{site}/LocalSettings.php {title}") for title in titles]
    posts = "foreach (get_posts(['s' => 'Grüße', 'orderby' => 'ID']) as $post) echo $post->post_title, ' ';"
    return pages, "" if POSTGRES else wordpress(site, posts)


def test_applications_through_a_switchover_and_a_crash():
    sites, events = {"cluster": CLUSTER, "plain": PLAIN}, {"Installed": wait_in_sync, "Switched": switch_over, "Crashed": crash}
    for site, server in sites.items():
        install_applications(server, site)
    for title, event in events.items():
        event()
        for site in sites:
            publish(site, title)
    expected = [f"Grüße from {title}" for title in events], "" if POSTGRES else "Crashed Switched Installed"
    assert published("cluster", events) == published("plain", events) == expected


def orders(server, database):
    return server.sql("SELECT count(*), sum(id), max(note) FROM big_orders", database)


def test_tools_through_a_switchover_and_a_crash():
    rows = ", ".join(f"({number}, 'n{number}')" for number in range(1, 2001))
    PLAIN.sql("CREATE DATABASE shop")
    PLAIN.sql(f"CREATE TABLE orders (id int PRIMARY KEY, note text); INSERT INTO orders VALUES {rows}", "shop")
    PLAIN.sql("CREATE VIEW big_orders AS SELECT id, note FROM orders WHERE id > 1000", "shop")
    values = {"YOUR_PASSWORD": PASSWORD, "db0": "db3", "mysqldump --set-gtid-purged=OFF": DUMP, "| mysql ": f"| {ENGINE} "}
    expected = orders(PLAIN, "shop")
    if POSTGRES:
        TOOLS.paste("pg_dump", values=values)
        for event in (switch_over, crash):
            event()
            TOOLS.paste("pg_repack", values=values)
        assert orders(CLUSTER, "shop") == orders(PLAIN, "copy") == expected
        return
    for heading, event in (("mysqldump", switch_over), ("mydumper", crash)):
        CLUSTER.sql("DROP DATABASE IF EXISTS shop")
        PLAIN.sql("DROP DATABASE IF EXISTS copy")
        TOOLS.paste(heading, values=values)
        assert orders(CLUSTER, "shop") == orders(PLAIN, "copy") == expected
        event()
        if ENGINE == "mariadb":
            TOOLS.paste("Triggers on MariaDB")
        TOOLS.paste("pt-online-schema-change", "pt-table-checksum", values=values | {"db1,P=3306": f"{primary()},P=3306"})
        assert orders(CLUSTER, "shop") == expected
    (replica,) = CLUSTER.sql("SHOW REPLICAS" if ENGINE == "mysql" else "SHOW SLAVE HOSTS").splitlines()
    assert Server(*replica.split("\t")[1:3]).sql("SELECT @@read_only") in ("1", "ON")
    run("db1", "regentctl verify --wait 3m")


DUMP = "mysqldump --set-gtid-purged=OFF" if ENGINE == "mysql" else "mariadb-dump"


@pytest.mark.engines("postgres")
def test_locale():
    words = "SELECT string_agg(word, ' ' ORDER BY word) FROM unnest('{Zebra,apple,éclair}'::text[]) word"
    assert [Server(host, PORT).sql(words) for host in MEMBERS] == ["apple éclair Zebra"] * 2
    run(primary(), "cp -r /usr/lib/locale/C.utf8 /usr/lib/locale/xx_XX.utf8")
    CLUSTER.sql("CREATE DATABASE foreign_words TEMPLATE template0 LOCALE_PROVIDER libc LOCALE 'xx_XX.utf8'")
    run("db1", "! regentctl doctor", "…cannot load the locale xx_XX.utf8…", poll=True)
    CLUSTER.sql("DROP DATABASE foreign_words")


def restart_with(*parameters):
    wait_in_sync()
    run("db1", f"regentctl config set {' '.join(f'parameters.{each}' for each in parameters)}; regentctl restart --yes")
    wait_in_sync()


@pytest.mark.engines("mysql")
def test_storage_engines():
    engine = "SELECT engine FROM information_schema.tables WHERE table_name = '{}'"
    temporary = "CREATE TEMPORARY TABLE t (n int) ENGINE={}; INSERT INTO t VALUES (7); TABLE t"
    assert [CLUSTER.sql(temporary.format(name), "shop") for name in ("MEMORY", "MyISAM")] == ["7", "7"]
    assert CLUSTER.sql(engine.format("searchindex")) == "InnoDB"
    restart_with("disabled_storage_engines=FEDERATED")
    assert CLUSTER.sql(f"CREATE TABLE hits (n int PRIMARY KEY) ENGINE=MyISAM; {engine.format('hits')}", "shop") == "MyISAM"
    run("db1", "regentctl list", "…clones and backups lack the rows of shop.hits (MyISAM)…", poll=True)
    CLUSTER.sql("DROP TABLE shop.hits")


@pytest.mark.engines("mysql", "mariadb")
def test_plugins_and_components_survive_a_failover():
    install = (
        "INSTALL PLUGIN connection_control SONAME 'connection_control.so'" if ENGINE == "mysql" else "INSTALL SONAME 'disks'"
    )
    run("db1", f'regentctl sql --user regent <<<"{install}"')
    run("db1", "! regentctl doctor", "… is loaded elsewhere, but not on m…")
    run("db1", "! regentctl config set parameters.plugin_load_add=missing.so", "…missing…")
    if ENGINE == "mysql":
        run("db1", "! regentctl config set parameters.components=component_missing", "…component_missing…")
        restart_with(
            "plugin_load_add=connection_control.so", "components=component_validate_password", "validate_password.length=14"
        )
    else:
        restart_with("'plugin_load_add=disks;simple_password_check'", "simple_password_check_minimal_length=14")
    crash()
    assert "loaded elsewhere" not in execute("db1", "regentctl doctor").stdout
    with pytest.raises(AssertionError, match="policy requirements"):
        CLUSTER.sql("CREATE USER weak IDENTIFIED BY 'Too-short-1'")
    CLUSTER.sql(f"CREATE USER strong IDENTIFIED BY '{PASSWORD}'")


REPACK = """mkdir -p package/DEBIAN; info=/var/lib/dpkg/info/{name}
dpkg-query --status {name} | sed '/^Status:/d; /^Conffiles:/,/^[^ ]/{{/^[^ ]/!d; /^Conffiles:/d}}' >package/DEBIAN/control
for file in $info.{{conffiles,config,templates,triggers,pre*,post*}}; do
  [ ! -e $file ] || cp $file package/DEBIAN/${{file##*.}}
done
tar --create --no-recursion --ignore-failed-read --files-from $info.list 2>/dev/null | tar --extract --directory package
dpkg-deb -Znone --build package server.deb"""


def test_reinstalling_the_servers_package_leaves_the_member_alone():
    wait_in_sync()
    host, name = primary(), "postgresql-17" if POSTGRES else f"{ENGINE}-server"
    before = run(host, f"pgrep --oldest --exact {SERVER}")
    run(host, REPACK.format(name=name))
    run(host, f"dpkg --install server.deb; dpkg --audit; ! systemctl start {OLD_UNIT}", "…is masked…")
    assert (run(host, f"pgrep --oldest --exact {SERVER}"), primary(), CLUSTER.sql("SELECT 1")) == (before, host, "1")


@pytest.mark.engines("mysql", "mariadb")
def test_apparmor_rules_compile_into_debians_profile():
    profile = "/etc/apparmor.d/" + ("usr.sbin.mysqld" if ENGINE == "mysql" else "mariadbd")
    file_of("tools", "/etc/apparmor.d/local").mkdir(exist_ok=True)
    for file in (profile, *(f"/etc/apparmor.d/local/{file.name}" for file in file_of("db1", "/etc/apparmor.d/local").iterdir())):
        file_of("tools", file).write_bytes(file_of("db1", file).read_bytes())
    run("tools", f"apparmor_parser --skip-kernel-load --skip-cache --debug {profile}", "…/var/lib/regent/db/…\n…/run/regent/…")
