"""Declared users and databases with awkward names, hand-made objects, edited Secrets and removals."""

from dataclasses import replace

from commands import error_of, run, step, wait_for, wait_for_success
from database import Database
from kubernetes import ENGINE, POSTGRES, PROD, install_regent
from statefulset import COUNT_ORDERS, CREATE_ORDERS, SERVER_PORT

SHOP = Database()
ODD_USER, ODD_DATABASE = """o'br"i`en\\é; --""", """Café "%_`'$$; --"""
USERS = [{"name": "blog"}, {"name": ODD_USER, "passwordSecret": {"name": "own", "key": "pw"}}]
BLOG = {"name": "blog_1", "owner": "blog"} | ({"extensions": ["pg_trgm"]} if POSTGRES else {})
ODD = {"name": ODD_DATABASE, "owner": ODD_USER, "reclaimPolicy": "Delete"}
LIST_DATABASES = "SELECT datname FROM pg_database" if POSTGRES else "SHOW DATABASES"


def states(kind):
    return {entry["name"]: entry["state"] for entry in SHOP.status().get(kind, [])}


def login(user):
    return SHOP.login(next(entry["secret"] for entry in SHOP.status()["users"] if entry["name"] == user).removeprefix("shop-"))


def is_denied(sql, account):
    return any(word in error_of(lambda: SHOP.sql(sql, account)) for word in ("denied", "authentication failed"))


def apply(**spec):
    SHOP.change(**spec)
    SHOP.wait_until_ready()


def create():
    PROD.create().apply("v1", "Secret", "own", stringData={"pw": "\ufeffit's a \\ pässword $(x)\r\n"})
    spec = {"members": 1, "administrator": True, "backup": {"store": "none"}, "settings": {"work_memm": "1"}}
    SHOP.create(users=USERS, databases=[BLOG, ODD], **spec)
    SHOP.wait_until_stalled("shop-0.*work.memm")
    apply(settings=None)
    assert login(ODD_USER).password == "it's a \\ pässword $(x)"
    for user in ("blog", ODD_USER):
        SHOP.sql(f"{CREATE_ORDERS}; INSERT INTO orders VALUES (1)", login(user))
    assert is_denied(COUNT_ORDERS, replace(login(ODD_USER), database="blog_1"))
    assert not POSTGRES or SHOP.sql("SELECT similarity('a', 'a')", login("blog")) == "1"
    client = PROD.command("exec", "-i", "shop-0", "-c", "database", "--", *login("blog").client(SERVER_PORT, "shop-replicas"))
    wait_for_success("read-host with one member", lambda: run(*client, stdin=COUNT_ORDERS), 60)
    step("names and passwords stay text")


def grants():
    def grant(access, **more):
        apply(users=[*USERS, {"name": "guest", "grants": [{"database": "blog_1", "access": access}], **more}])

    grant("write", privileges=["monitor", "replication"])
    guest = login("guest")
    SHOP.sql("CREATE TABLE later (id serial PRIMARY KEY, n int)", login("blog"))
    SHOP.sql("INSERT INTO orders VALUES (2); INSERT INTO later (n) VALUES (1)", guest)
    assert is_denied("CREATE TABLE own (id int PRIMARY KEY)", guest)
    grant("read")
    assert SHOP.sql(COUNT_ORDERS, guest) == "2" and is_denied("DELETE FROM later", guest)
    SHOP.change(users=[*USERS, {"name": "guest", "passwordSecret": {"name": "own", "key": "absent"}}])
    SHOP.wait_until_stalled("user guest: the key absent")
    assert is_denied(COUNT_ORDERS, guest)
    step("grants are given, lowered and revoked")


def hand_made():
    admin = login("admin")
    SHOP.sql(f"CREATE DATABASE blogx1; CREATE USER dba {'PASSWORD' if POSTGRES else 'IDENTIFIED BY'} 'by-hand'", admin)
    assert POSTGRES or is_denied("SET GLOBAL read_only = OFF", admin)
    assert is_denied(CREATE_ORDERS, replace(login("blog"), database="blogx1")), "`_` is no wildcard"
    taken = {"name": "blogx1", "owner": "blog", "reclaimPolicy": "Delete"}
    SHOP.change(users=[{"name": "dba"}, *USERS], databases=[taken, BLOG, ODD])
    SHOP.wait_until_stalled("by hand")
    assert (states("users")["dba"], states("databases")["blogx1"], states("users")["blog"]) == ("Failed", "Failed", "Ready")
    assert not PROD.exists("secret/shop-user-dba")
    assert [entry["name"] for entry in SHOP.status()["users"] if "secret" not in entry] == ["dba"]
    apply(users=USERS, databases=[BLOG, ODD])
    SHOP.sql("SELECT 1", replace(admin, user="dba", password="by-hand", database="app" if POSTGRES else "information_schema"))
    assert "blogx1" in SHOP.sql(LIST_DATABASES, admin)
    step("hand-made objects are left alone")


def passwords():
    edited = {account: SHOP.login(account) for account in ("read", "user-blog", "admin")}
    for account in edited:
        PROD.patch(f"secret/shop-{account}", stringData={"password": "Edited-by-hand-1"})
    PROD.patch("secret/shop-regent", stringData={"application": "Edited-by-hand-1"})
    for account in [*edited, "app"]:
        wait_for(account, lambda account=account: "Edited" in PROD.secret(f"shop-{account}")["uri"], 60)
        wait_for_success(account, lambda account=account: SHOP.sql("SELECT 1", SHOP.login(account)), 30)
    assert all(is_denied("SELECT 1", old) for old in edited.values())

    apply(users=[USERS[0], USERS[1] | {"keepOldPassword": "1h"}])
    logins = [login(ODD_USER)]
    for password in ("second", "third"):
        PROD.patch("secret/own", stringData={"pw": password})
        wait_for(password, lambda password=password: login(ODD_USER).password == password, 60)
        logins.append(login(ODD_USER))
    assert is_denied(COUNT_ORDERS, logins[0]) and [SHOP.sql(COUNT_ORDERS, each) for each in logins[1:]] == ["1", "1"]
    step("edited Secrets take effect")


def removals():
    blog = login("blog")
    apply(users=None, databases=None)
    remaining = SHOP.sql(LIST_DATABASES, login("admin"))
    assert "blog_1" in remaining and "Caf" not in remaining
    assert is_denied(COUNT_ORDERS, blog) and not PROD.exists("secret/shop-user-blog")
    apply(users=USERS, databases=[BLOG])
    assert SHOP.sql(COUNT_ORDERS, login("blog")) == "2"
    tool = {
        "postgres": "pg_dump -U",
        "mariadb": "mariadb-dump -u",
        "mysql": "mysqldump --set-gtid-purged=OFF --no-tablespaces -u",
    }
    variable = f"{'PGPASSWORD' if POSTGRES else 'MYSQL_PWD'}={login('blog').password}"
    command = ["env", variable, *tool[ENGINE].split(), "blog", "-h", "shop-primary", "blog_1"]
    assert "orders" in PROD.kubectl("exec", "shop-0", "-c", "database", "--", *command)
    step("only the entry that said so was dropped")


def test_users():
    install_regent(databases={"enabled": True})
    create()
    PROD.kubectl("scale", SHOP.resource, "--replicas=3")
    SHOP.wait_until_ready()
    for check in (grants, hand_made, passwords, removals):
        check()

    def changes():
        return sum("/objects" in line and "refused" not in line for line in SHOP.ctl("audit").splitlines())

    before = changes()
    SHOP.annotate("switchover=shop-1")
    SHOP.wait_for_status(serving="shop-1", copies="3/3")
    apply(restarts="02:00-03:00")
    assert changes() == before > 0 and SHOP.sql(COUNT_ORDERS, login("blog")) == "2"
    step("the next primary has everything, and nothing is written again")

    began_ms = SHOP.ctl_json("report")["from_ms"]
    PROD.kubectl("delete", "pvc/data-shop-0", "pod/shop-0")
    SHOP.wait_for_members(3)
    assert SHOP.ctl_json("report")["from_ms"] == began_ms
    step("the SLA period outlives the first volume")
