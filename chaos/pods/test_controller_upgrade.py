"""Upgrading the controller from a release restarts no database."""

import json

import pytest
import releases
from commands import CHAOS, run, step
from database import Database
from kubernetes import PROD, SYSTEM, install_regent, provision, uninstall_regent

# Its agents cannot create an administrator.
OLDEST = "0207943d"


@pytest.mark.parametrize("commit", [OLDEST, releases.PREVIOUS])
def test_controller_upgrade(commit, tmp_path):
    programs = run(CHAOS / "programs.sh", commit, "--controller", quiet=True).strip()
    provision("images.sh", "load", provision("image.sh", "--programs", programs, "--tag", f"regent:release-{commit}").strip())
    run("git", "-C", CHAOS.parent, "archive", "--output", tmp_path / "chart.tgz", f"{commit}:charts", "regent")
    uninstall_regent()
    values = json.dumps({"image": {"tag": f"release-{commit}"}, "databases": {"enabled": True}})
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
    # The oldest release replaced lists, so a user had to repeat Regent's volumes.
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

    if commit != OLDEST:
        return
    databases[1].change(administrator=True)
    databases[1].wait_until_stalled("too old")
    PROD.kubectl("delete", "pod/custom-0")
    databases[1].wait_until_ready()
    databases[1].sql("CREATE DATABASE second", databases[1].login("admin"))
    step("a Database of that release gets an administrator")
