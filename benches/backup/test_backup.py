"""`make backup-bench`. Times are printed. Only the restored rows and the size of the incremental backup are asserted."""

import os
import re
import shutil
from contextlib import suppress
from dataclasses import asdict, dataclass
from pathlib import Path

import dataset
import tools
from cluster import Cluster
from commands import run, step
from figures import print_table, write_report
from machine import POSTGRES, VERSIONS, WORK, Install

SIZES_MB = [int(size) for size in (os.environ.get("SIZES_MB") or "1000 10000").split()]
CACHE_MB = 128
# The phases in which Regent verifies a copy. No peer does that.
VERIFICATION = re.compile(r"^(?:checking the copy|testing a write): .*\(([\d.]+) s\)$", re.MULTILINE)


@dataclass
class Result:
    tool: str
    size_mb: int
    operation: str
    seconds: float
    verification_seconds: float
    stored_mb: float
    largest_process_mb: int


def test_backups_and_restores_beside_the_peer() -> None:
    print()
    # The pgBackRest of Debian 13 supports no later version.
    install = Install("17" if POSTGRES else VERSIONS[-1])
    results = [asdict(result) for size_mb in SIZES_MB for result in compare(install, size_mb)]
    print_table(results)
    write_report(version=install.version, threads=tools.THREADS, cache_mb=CACHE_MB, results=results)
    stored = {(row["size_mb"], row["operation"]): row["stored_mb"] for row in results if row["tool"] == "Regent"}
    assert all(stored[size, "incremental"] <= 0.05 * stored[size, "full"] for size in SIZES_MB)


def compare(install: Install, size_mb: int) -> list[Result]:
    with Cluster(install=install, backups=False) as cluster, Cluster(install=install, backups=False) as restored:
        cluster.database["cache_mb"] = restored.database["cache_mb"] = CACHE_MB
        db = cluster.start().first.admin()
        rows = dataset.load(db, size_mb)
        dataset.flush(db)
        step(f"loaded {rows} rows")
        peer, regent = both = tools.peer(cluster), tools.regent(cluster, restored)
        results = [measure(tool, size_mb, "full") for tool in both]
        dataset.change_one_percent_of_pages(db, rows)
        dataset.flush(db)
        results += [measure(tool, size_mb, "incremental") for tool in both]
        expected = dataset.checksum(db)
        cluster.stop()
        shutil.rmtree(cluster.first.data)
        results.append(measure(peer, size_mb, "restore"))
        assert megabytes(peer.target) > 0.9 * size_mb
        shutil.rmtree(peer.target)
        results.append(measure(regent, size_mb, "restore"))
        assert dataset.checksum(restored.start().db) == expected
    for home in (cluster.home, restored.home):
        shutil.rmtree(home)
    return results


def measure(tool: tools.Tool, size_mb: int, operation: str) -> Result:
    """From a cold page cache until everything is on disk."""
    before = megabytes(tool.repository)
    evict_page_cache()
    script = f"{tool.commands[operation]}; sync -f {tools.quote(WORK)}"
    output = run("time", "-f", "%e %M", "-o", WORK / "time", "bash", "-eo", "pipefail", "-c", script)
    seconds, peak_kb = map(float, (WORK / "time").read_text().split())
    verification = sum(map(float, VERIFICATION.findall(output)))
    step(f"{tool.name}, {operation}: {seconds} s")
    if tool.name == "Regent":
        print(*(f"{'':12}{line}" for line in output.splitlines() if line.endswith(" s)")), sep="\n")
    figures = (round(figure, 1) for figure in (seconds - verification, verification, megabytes(tool.repository) - before))
    seconds, verification, stored = figures
    return Result(tool.name, size_mb, operation, seconds, verification, stored, round(peak_kb / 1000))


def megabytes(folder: Path) -> float:
    return int(run("du", "-sb", folder).split()[0]) / 1e6


def evict_page_cache() -> None:
    run("sync", "-f", WORK)
    for path in filter(Path.is_file, WORK.rglob("*")):
        with suppress(FileNotFoundError), path.open("rb") as file:
            os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)
