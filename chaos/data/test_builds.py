"""An unfinished upgrade is visible."""

import json
import re
import shutil
import subprocess
from pathlib import Path

import releases
from cluster import PROGRAMS, Cluster
from commands import run, wait_for, wait_for_answer
from machine import directory

BUILD = run(PROGRAMS / "regent", "--version").removeprefix("regent ").strip()


def versions(shop):
    command = [PROGRAMS / "regentctl", "doctor", "--output=json", f"--address=127.0.0.1:{shop.first.ports['api']}"]
    findings = json.loads(subprocess.run(command, capture_output=True, timeout=120).stdout)["findings"]
    return [f"{one['status']}: {one['message']}" for one in findings if one["check"] == "versions"]


def reinstall(file):
    Path(shutil.copy(file, f"{file}.new")).replace(file)


def test_builds_are_shown_and_replaced_binaries_are_reported():
    version, commit = re.fullmatch(r"(\S+) \((\w+)\)", BUILD).groups()
    assert BUILD in run(PROGRAMS / "regentctl", "--version")
    with Cluster(backups=False) as shop:
        shop.programs = directory()
        for name in ("regent", "regentctl"):
            shutil.copy(PROGRAMS / name, shop.programs)
        shop.start()
        wait_for("the builds", lambda: versions(shop)[0].startswith(f"ok: Regent {BUILD}, supervisor {BUILD}, "), 30)
        metrics = run("curl", "-sSf", "--noproxy", "*", f"http://127.0.0.1:{shop.first.ports['api']}/metrics")
        for name in ("regent_build_info", "regent_supervisor_build_info"):
            assert re.search(f'{name}.*commit="{commit}".*version="{version}"', metrics)
        reinstall(shop.programs / "regent")
        reinstall(f"{shop.install.root}{run('chroot', shop.install.root, 'realpath', shop.install.server).strip()}")
        replaced = [f"warning: its {what} runs a binary that has been replaced on disk" for what in ("agent", "database server")]
        wait_for_answer(replaced, lambda: versions(shop), 60)


def test_a_new_agent_among_the_processes_of_a_release_that_reports_no_build():
    with Cluster(3, backups=False) as shop:
        shop.programs = releases.binaries("0207943d")
        shop.start()
        shop.programs = PROGRAMS
        wait_for("a verdict on the older agents' view", lambda: shop.ctl("list", "--serving"), 30)
        shop.members[2].replace_agent()
        expected = {
            f"warning: its agent is Regent {BUILD}, but its supervisor is 0.1.0 (unknown)",
            f"warning: the members run different versions of Regent: {', '.join(sorted([BUILD, '0.1.0 (unknown)']))}",
        }
        wait_for_answer(expected, lambda: {line for line in versions(shop) if not line.startswith("ok")}, 60)
