"""Each kind of object is deleted, truncated, corrupted or denied in turn, on a real S3 server.

    full ─ target ─ incremental ─ failover ─ target ─ full ─ latest

The seed picks the object, and the way in which it is damaged for the real restores. Four consecutive seeds cover all ways. The
scrub and the dry runs see all four in every run.

chaos/archive-s3.sh chaos/data/run.sh ENGINE test_damaged_repository.py
"""

import json
import random
import re
import subprocess
from contextlib import contextmanager
from datetime import datetime
from fnmatch import filter as matching
from urllib.parse import unquote

import pytest
from backups import (
    back_up,
    dry_run,
    new_key,
    restore,
    start_with_one_backup,
    store_flags,
    wait_archived,
    wait_for_status,
    wait_green,
    write,
)
from cluster import PROGRAMS, Cluster
from commands import error_of, run, step, wait_for
from machine import SEED
from oracle import Oracle
from relay import Relay, Reply
from repository import Repository

WAYS = ["delete", "truncate", "corrupt", "deny"]
DATA = ["old part", "new part", "old manifest", "new manifest", "indexed log", "middle log", "new log"]
REDUNDANT = ["page hashes", "verification", "checksums", "index", "epoch", "history", "summary", "drill"]
KINDS = DATA + REDUNDANT
DENIALS = [b"<Code>AccessDenied</Code>", b"<Code>InvalidObjectState</Code><StorageClass>GLACIER</StorageClass>"]


class Scene:
    def __init__(self, cluster):
        self.cluster, self.repository, self.denied, self.targets = cluster, Repository(), {}, {}
        options, self.key = self.repository.options_file.read_text(), new_key(cluster.home / "key")
        address, self.port = re.search(r"127\.0\.0\.1:(\d+)", options).group(0, 1)
        relayed = cluster.home / "options"
        relayed.touch(0o600)
        relayed.write_text(options.replace(address, Relay(self.answer).address))
        cluster.config["backup"] |= {"store": self.repository.url, "options_file": relayed, "key_file": self.key}
        cluster.config["backup"] |= {"full_every_days": 7, "drill_at": "off", "scrub_rate_mb": 1000}

    def answer(self, request):
        denial = self.denied.get(unquote(request.path).split("/", 5)[-1]) if request.method == "GET" else None
        return Reply(403, b"<Error>%s</Error>" % denial) if denial else request.send(int(self.port))

    def work(self, rounds=2):
        for _ in range(rounds):
            held = write(self.cluster, 5)
            wait_archived(self.cluster)
        return held

    def mark_target(self):
        held = self.work()
        self.targets[datetime.fromisoformat(self.cluster.db.now())] = held
        self.work()

    def build(self):
        cluster = self.cluster
        seen = start_with_one_backup(cluster)
        self.prefix, maker = f"shop/{seen['history']}/", cluster.members[int(seen["bases"][0]["member"][1]) - 1]
        self.mark_target()
        assert back_up(maker).endswith("-incr")
        self.work(1)
        old = cluster.primary()
        run("pkill", "-KILL", "-f", f"(mysqld|mariadbd|postgres) .*{old.home}/")
        wait_for("a failover", lambda: cluster.primary() is not old)
        cluster.wait_healthy()
        self.mark_target()
        back_up(maker, "--full")
        self.targets[None] = self.work(3)
        maker.regent("restore", "--drill")
        wait_for("the archive summary", lambda: self.repository.names("*/summary/*"))
        cluster.ctl("stop", "--yes")
        cluster.stop()
        self.objects = {
            name.removeprefix(self.prefix): self.repository.get(name) for name in self.repository.names(f"{self.prefix}*")
        }
        self.oracle = Oracle(self.objects, self.key)
        self.add_index()
        step(f"{len(self.objects)} objects, and the backups {list(self.oracle.bases)}")

    def add_index(self):
        """The archiver writes an index after 256 pieces, which would take four minutes."""
        epoch = next(iter(self.oracle.pieces.values()))["reign"]
        headers = [piece | {"starts": None} for piece in self.oracle.pieces.values() if piece["reign"] == epoch]
        name = f"index/{epoch}/{1:010}-{len(headers):010}"
        self.objects[name] = subprocess.run(["zstd"], input=json.dumps(headers).encode(), capture_output=True, check=True).stdout
        self.repository.put(self.prefix + name, self.objects[name])

    def pick(self, kind):
        oracle, (first, second, _) = self.oracle, self.targets
        full, incremental, newest = oracle.bases
        candidates = {
            "old part": matching(oracle.of_base(incremental), "*/part/*"),
            "new part": matching(oracle.of_base(newest), "*/part/*"),
            "old manifest": matching(oracle.of_base(incremental), "*.json"),
            "new manifest": matching(oracle.of_base(newest), "*.json"),
            "indexed log": oracle.of_log(full, first),
            "middle log": oracle.of_log(incremental, second),
            # Nothing in a repository shows that its very last object was deleted.
            "new log": sorted(oracle.of_log(newest, None))[:-1],
            "page hashes": oracle.hash_parts,
        }
        patterns = {"verification": "*/verified.json", "checksums": "*/checksums.json", "history": "founding.json"}
        found = candidates.get(kind) or matching(self.objects, patterns.get(kind, f"{kind}*/*"))
        return random.Random(f"{SEED} {kind}").choice(sorted(found))

    @contextmanager
    def damaged(self, kind, way):
        name, rng = self.pick(kind), random.Random(f"{SEED} {kind} {way}")
        content = bytearray(self.objects[name])
        if way == "delete":
            self.repository.delete(self.prefix + name)
        elif way == "deny":
            self.denied[name] = rng.choice(DENIALS)
        elif way == "truncate":
            self.repository.put(self.prefix + name, bytes(content[: rng.choice([0, rng.randrange(len(content))])]))
        else:
            # A flip in the name of the checksum field changes no content.
            label = content.find(b'"blake3"')
            while (place := rng.randrange(len(content))) in range(label, label + 8):
                pass
            content[place] ^= 1 << rng.randrange(8)
            self.repository.put(self.prefix + name, bytes(content))
        step(f"{way} {name}")
        try:
            yield name
        finally:
            self.denied.pop(name, None)
            self.repository.put(self.prefix + name, self.objects[name])

    def scrub(self):
        """Returns the output of a scrub that fails."""
        command = [PROGRAMS / "regent", "repository", "scrub", "--cluster=shop", "--max-rate-mb=1000"]
        return error_of(lambda: run(*command, *store_flags(self.cluster)))

    def judge(self, name, attempt):
        for target, expected in self.targets.items():
            flag, starts = f"--at={target.isoformat()}" if target else "--latest", self.oracle.starts(target, name)
            if starts:
                output = attempt(expected, flag)
                assert re.findall(r"backup   (\S+)", output)[-1] == starts[-1]
                assert starts[-1] == self.oracle.starts(target)[-1] or ("falling back" in output and name in output)
            else:
                assert name in error_of(lambda expected=expected, flag=flag: attempt(expected, flag))
            step(f"  {flag}: {f'from {starts[-1]}' if starts else 'refused by name'}")


def way_of(kind):
    return WAYS[(SEED + KINDS.index(kind)) % len(WAYS)]


def is_reported(kind, way):
    """Regent replaces a summary or a drill's outcome by itself. The other optional records may be absent."""
    return kind not in ("summary", "drill") and not (way == "delete" and kind in ("verification", "index", "history"))


@pytest.fixture(scope="module")
def scene():
    with Cluster(3) as cluster:
        scene = Scene(cluster)
        scene.build()
        assert scene.scrub() == ""
        yield scene


@pytest.mark.parametrize("kind", KINDS)
def test_without_a_scrub_each_target_is_restored_exactly_or_refused_by_name(scene, kind):
    assert scene.scrub() == ""
    with scene.damaged(kind, way_of(kind)) as name:
        scene.judge(name, lambda expected, flag: restore(scene.cluster, expected, flag))


@pytest.mark.parametrize("way", WAYS)
@pytest.mark.parametrize("kind", KINDS)
def test_a_scrub_names_the_object_and_the_dry_runs_then_agree(scene, kind, way):
    with scene.damaged(kind, way) as name:
        found = scene.scrub()
        assert name in found if is_reported(kind, way) else found == ""
        scene.judge(name, lambda _, flag: dry_run(scene.cluster, flag))
    # The record of the damage does not stand in the way of a repaired object.
    scene.judge("", lambda _, flag: dry_run(scene.cluster, flag))


def test_the_oldest_backup_can_be_chosen(scene):
    oldest = next(iter(scene.oracle.bases))
    assert f"backup   {oldest}" in restore(scene.cluster, scene.targets[None], "--latest", f"--backup={oldest}")
    assert "no readable backup other" in error_of(lambda: dry_run(scene.cluster, "--latest", "--backup=other"))


@pytest.fixture(scope="module")
def primary(scene):
    scene.scrub()
    for member in scene.cluster.members:
        member.start()
    wait_for("the start", lambda: scene.cluster.ctl("start"))
    scene.cluster.wait_healthy()
    wait_green(scene.cluster)
    return scene.cluster.primary()


@pytest.mark.parametrize("kind", [kind for kind in KINDS if is_reported(kind, way_of(kind))])
def test_after_a_scrub_the_status_agrees_through_every_member(scene, primary, kind):
    oracle = scene.oracle
    end = datetime.fromisoformat(list(oracle.pieces.values())[-1]["complete"])
    with scene.damaged(kind, way_of(kind)) as name:
        assert name in error_of(lambda: primary.regent("repository", "scrub"))
        seen = wait_for_status(scene.cluster, "the damage", lambda seen: name in seen["trouble"] and not seen["green"], 60)
        for target in scene.targets:
            is_covered = any(first <= (target or end).timestamp() * 1000 <= last for first, last in seen["window"])
            assert is_covered == bool(oracle.starts(target, name)), (target, seen)
        verified = {base["id"] for base in seen["bases"] if base["verified"]} & oracle.bases.keys()
        assert verified == {base for base in oracle.bases if name not in oracle.of_base(base) | {f"base2/{base}/verified.json"}}
        if kind == "new part":
            seen = wait_for_status(scene.cluster, "a new backup", lambda seen: seen["bases"][-1]["id"] not in oracle.bases)
            assert seen["bases"][-1]["id"].endswith("-full")
            primary.regent("repository", "scrub", "--acknowledge")
            wait_green(scene.cluster)
    primary.regent("repository", "scrub")
    wait_green(scene.cluster, 60)
