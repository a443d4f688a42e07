"""Upgrading the controller from the previous release restarts no database."""

import json

from commands import CHAOS, run, step
from database import Database
from kubernetes import PROD, SYSTEM, install_regent, provision, uninstall_regent

PREVIOUS = "0207943d"


def test_controller_upgrade(tmp_path):
    programs = run(CHAOS / "programs.sh", PREVIOUS, "--controller", quiet=True).strip()
    provision("images.sh", "load", provision("image.sh", "--programs", programs, "--tag", "regent:previous").strip())
    run("git", "-C", CHAOS.parent, "archive", "--output", tmp_path / "chart.tgz", f"{PREVIOUS}:charts", "regent")
    uninstall_regent()
    values = json.dumps({"image": {"tag": "previous"}, "databases": {"enabled": True}})
    run(
        "helm",
        "install",
        "regent",
        tmp_path / "chart.tgz",
        "-n",
        SYSTEM.name,
        "--create-namespace",
        "--wait",
        "-f-",
        stdin=values,
    )
    PROD.create()
    # That release replaced lists, so a user had to repeat Regent's volumes.
    volumes = [{"name": name, "emptyDir": {}} for name in ("own", "shm", "tmp")]
    databases = [Database().create(), Database("custom").create(members=1, pod={"spec": {"volumes": volumes}})]

    def state():
        for database in databases:
            database.wait_until_ready()
        return [(each.identity(), PROD.get(f"statefulset/{each.name}")["spec"], each.login()) for each in databases]

    before = state()
    install_regent(databases={"enabled": True})
    for database in databases:
        database.wait_for_status(placement="zone")
    assert state() == before
    step("the new controller keeps the pods, the primaries and the passwords")

    databases[1].change(administrator=True)
    databases[1].wait_until_stalled("too old")
    PROD.kubectl("delete", "pod/custom-0")
    databases[1].wait_until_ready()
    databases[1].sql("CREATE DATABASE second", databases[1].login("admin"))
    step("a Database of the previous release gets an administrator")
