"""The login that works before an in-place restore works after it."""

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


@pytest.mark.parametrize("target", ["before the change", "after the change"])
def test_rotated_password_survives_an_in_place_restore(target):
    with Cluster() as cluster:
        start_with_one_backup(cluster)
        Client(cluster.install, cluster.first.ports["read_write"], "app").sql("CREATE TABLE app_orders (id int PRIMARY KEY)")
        times, file = {"before the change": cluster.db.now()}, cluster.home / "new-password"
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
