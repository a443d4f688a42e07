"""The disposal deadline follows its Database, and outlives it."""

import json
from datetime import UTC, datetime, timedelta

from commands import error_of, step, wait_for, wait_for_answer
from database import API, Database
from kubernetes import PROD, SYSTEM, install_regent
from repository import Repository

SNAPSHOT_AGES = {"new": 99, "old": 101}


def deadline():
    return PROD.field("cronjobs", ".items[*].spec.jobTemplate.spec.template.spec.containers[0].args[0]")


def run_now(job):
    PROD.kubectl("create", "job", job, f"--from=cronjob/{PROD.field('cronjobs', '.items[0].metadata.name')}")
    wait_for("the Job's end", lambda: PROD.field(f"job/{job}", ".status.conditions"), 90, pause=1)
    return PROD.kubectl("logs", f"job/{job}")


def days_ago(days):
    return f"{datetime.now(UTC) - timedelta(days):%FT%TZ}"


def check_snapshots(cron_job):
    for name, days in SNAPSHOT_AGES.items():
        PROD.patch(f"backup/{name}", "--subresource=status", status={"at": days_ago(days)})
    PROD.patch(cron_job, "--subresource=status", status={"lastScheduleTime": days_ago(0)})
    PROD.patch(cron_job, spec={"suspend": False})
    # A new controller looks at once.
    SYSTEM.kubectl("rollout", "restart", "deployment/regent-databases")
    wait_for("the old snapshot's end", lambda: not PROD.exists("backup/old"), pause=1)
    assert PROD.exists("backup/new")


def test_backups_of_a_deleted_database_are_disposed_of():
    install_regent(databases={"enabled": True})
    PROD.create().add_s3_keys()
    shop, repository = Database(), Repository()
    shop.create(members=1, backup={"store": repository.url, "secret": "keys", "keep": "3m", "disposeAfter": "95d"})
    wait_for("the CronJob", deadline, pause=1)
    assert "contradicts" in error_of(lambda: shop.change(backup={"disposeAfter": "30d"}))
    pod = PROD.field("pod/shop-0", ".metadata.uid")
    for days, expected in ((None, ""), ("90d", "--older-than=90d")):
        shop.change(backup={"disposeAfter": days})
        wait_for_answer(expected, deadline, 90)
    wait_for("a base backup", lambda: repository.names("*/verified.json"), pause=1)
    assert PROD.field("pod/shop-0", ".metadata.uid") == pod
    step("the deadline changes without a restart")

    for name in SNAPSHOT_AGES:
        PROD.apply(API, "Backup", name, spec={"database": "shop", "method": "snapshot"})
    wait_for("the marks", lambda: all("cluster-id" in PROD.field(f"backup/{name}", ".metadata") for name in SNAPSHOT_AGES), 90)
    shop.change(running=False)
    wait_for("the stop", lambda: not shop.pods(), pause=1)
    shop.change(backup={"disposeAfter": "100d"})
    wait_for_answer("--older-than=100d", deadline, 90)
    shop.delete()
    wait_for("the garbage collector", lambda: not PROD.exists("statefulset/shop"), 60)
    step("the deadline of a stopped Database is raised, and the Database is deleted")

    # The hourly run must not meet a half-aged repository.
    cron_job = PROD.kubectl("get", "cronjobs", "--output=name")
    PROD.patch(cron_job, spec={"suspend": True})
    backups = repository.backups()
    repository.age(99)
    assert "Nothing is due" in run_now("early")
    assert repository.backups() == backups
    repository.age(2)
    assert "No backup of this cluster remains" in run_now("due")
    assert not repository.backups()
    record = json.loads(repository.get(max(repository.names("prod/shop/disposals/*"))))
    assert record["finished"] and record["bases"] and record["after_days"] == 100
    check_snapshots(cron_job)
