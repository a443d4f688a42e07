"""After a restore, the current logins work, and those that differ are named."""

import re

import pytest
from backups import start_with_one_backup, wait_archived, wait_green, write
from client import Client
from cluster import Cluster
from commands import error_of, run, wait_for
from machine import PASSWORD, POSTGRES


def log_in(cluster, user, password):
    session = Client(cluster.install, cluster.first.ports["read_write"], user).session()
    command = [str(word).replace(PASSWORD, password) for word in session]
    return run(*command, stdin="SELECT count(*) FROM app_orders;", quiet=True).strip()


def create_user(name, password):
    return f"CREATE USER {name} {'PASSWORD' if POSTGRES else 'IDENTIFIED BY'} '{password}';"


def test_restored_cluster_has_the_configured_passwords_whatever_the_archive_changed():
    with Cluster() as source, Cluster(backups=False) as new:
        start_with_one_backup(source)
        Client(source.install, source.first.ports["read_write"], "app").sql("CREATE TABLE app_orders (id int PRIMARY KEY)")
        source.db.sql(create_user("app", "revoked-since").replace("CREATE", "ALTER"))
        write(source)
        wait_archived(source)
        new.restore_from(source, "--latest")
        assert log_in(new.start(), "app", PASSWORD) == "0"
        assert error_of(lambda: log_in(new, "app", "revoked-since"))


def test_restore_names_the_hand_made_accounts_that_it_changes():
    with Cluster() as cluster:
        start_with_one_backup(cluster)
        cluster.db.sql("".join(create_user(name, "first") for name in ("dropped", "leaked", "same")))
        target = cluster.db.now()
        cluster.db.sql(
            "DROP USER dropped;" + create_user("leaked", "second").replace("CREATE", "ALTER") + create_user("later", "x")
        )
        write(cluster)
        wait_archived(cluster)
        assert re.findall("Note: account (.*)", cluster.ctl("restore", f"--at={target}", "--yes")) == [
            "'dropped' was dropped or renamed in the replaced data, and is back",
            "'later' existed only in the replaced data, and is gone",
            "'leaked' has its earlier password or lock state again",
        ]


@pytest.mark.parametrize("target", ["before the change", "after the change"])
def test_rotated_password_survives_an_in_place_restore(target):
    with Cluster() as cluster:
        start_with_one_backup(cluster)
        Client(cluster.install, cluster.first.ports["read_write"], "app").sql("CREATE TABLE app_orders (id int PRIMARY KEY)")
        times, file = ({"before the change": cluster.db.now()}, cluster.home / "new-password")
        user = re.search(r"Log in as (\w+)", cluster.ctl("passwords", "change", "app", "--file", str(file), "--yes"))[1]
        times["after the change"], password = cluster.db.now(), file.read_text().strip()
        write(cluster)
        wait_archived(cluster)

        cluster.ctl("restore", f"--at={times[target]}", "--yes")
        assert wait_for("the new login", lambda: log_in(cluster, user, password), 60) == "0"
        assert (user, log_in(cluster, "app", PASSWORD)) == ("app_2" if POSTGRES else "app", "0"), "the old password is still kept"
        cluster.ctl("passwords", "change", "app", "--file", str(file), "--now", "--yes")
        assert error_of(lambda: log_in(cluster, "app", PASSWORD))
        wait_green(cluster)


def change_password(cluster, name):
    file = cluster.home / name
    user = re.search(r"Log in as (\w+)", cluster.ctl("passwords", "change", "app", "--file", str(file), "--now", "--yes"))[1]
    return user, file.read_text().strip()


def test_undo_keeps_a_password_that_was_changed_after_the_restore():
    with Cluster() as cluster:
        start_with_one_backup(cluster)
        Client(cluster.install, cluster.first.ports["read_write"], "app").sql("CREATE TABLE app_orders (id int PRIMARY KEY)")
        cluster.db.sql(create_user("dropped", "first"))
        wait_archived(cluster)
        cluster.ctl("restore", "--latest", "--yes")
        login = wait_for("the change", lambda: change_password(cluster, "new-password"), 60)
        cluster.db.sql("DROP USER dropped")
        assert "Note: account 'dropped' was dropped" in cluster.ctl("restore", "--undo", "--yes")
        assert wait_for("the new password", lambda: log_in(cluster, *login), 60) == "0"
        assert error_of(lambda: log_in(cluster, "app", PASSWORD))
        cluster.restart()
        assert log_in(cluster, *login) == "0"


def test_restore_without_a_cluster_uses_the_recorded_accounts():
    with Cluster() as source, Cluster(backups=False) as new:
        start_with_one_backup(source)
        source.db.sql(create_user("dropped", "first"))
        target = source.db.now()
        source.db.sql("DROP USER dropped")
        write(source)
        wait_archived(source)
        assert "account 'dropped' was dropped" in new.restore_from(source, f"--at={target}")
