"""Generated sessions get the same results across a switchover as on a direct connection, or a retryable error.

`SEED` selects the sessions. `ROUNDS` is the number of switchovers, and `SESSIONS` the number of sessions in each.

Each session meets a switchover at its own point. The test compares values, types, errors and committed rows. A topic in
`chaos/proxy/topics_*.py` returns steps that create some state and steps that observe it. Sessions of `@plain` topics must move,
and those of `@hard` topics may be closed.
"""

import itertools
import os
from collections import Counter
from random import Random

import pytest
from cluster import Cluster
from generator import HARD, PLAIN, generate
from machine import POSTGRES, SEED
from proxy import Proxy, switch_over, wait_for_sync_set
from replay import Replay
from session import SERVER_PORT, background

if POSTGRES:
    from topics_postgres import DATABASES, SCHEMA, SETTINGS
else:
    from topics_mysql import DATABASES, SCHEMA, SETTINGS

ROUNDS, SESSIONS = int(os.environ.get("ROUNDS", "8")), int(os.environ.get("SESSIONS", "60"))


def run_round(cluster, proxy, scripts):
    """Yields each session with its direct twin, which stops where the proxy has closed the session."""
    replays = [Replay(proxy.port, script, number) for number, script in scripts]
    for replay in replays:
        # This shows that the session has reached the new primary.
        replay.script.steps.append(f"SELECT {SERVER_PORT}")
        background(replay.run_until, replay.script.switchover_at).result(90)
        assert not replay.closed_for, replay.script
    wait_for_sync_set(cluster)
    switch_over(cluster)
    port = cluster.primary().ports["database"]
    for replay in replays:
        background(replay.run_until, len(replay.script.steps)).result(90)
        replay.session.close()
    # The twins come last. A first temporary table creates a schema, upon which PostgreSQL parses all prepared statements again,
    # so a twin would change the results of the sessions that still wait.
    for replay in replays:
        direct = Replay(port, replay.script, -replay.number)
        background(direct.run_until, len(replay.results)).result(90)
        direct.session.close()
        yield replay, direct


@pytest.fixture(scope="module")
def pairs():
    random, topics = Random(SEED), itertools.cycle(PLAIN + HARD * 3)
    scripts = enumerate((generate(random, topic) for topic in topics), 1)
    with Cluster(3, backups=False) as cluster:
        cluster.database["server_settings"] = SETTINGS
        cluster.start().db.sql(SCHEMA)
        # The name must not vouch for any other.
        with Proxy(cluster, "--custom-setting=audit.user") as proxy:
            pairs = [pair for _ in range(ROUNDS) for pair in run_round(cluster, proxy, itertools.islice(scripts, SESSIONS))]
        query = "SELECT session, COALESCE(value, 'NULL') FROM log"
        rows = sorted(line.partition("\t") for database in DATABASES for line in cluster.db.lines(query, database))
    assert rows
    for replay in itertools.chain(*pairs):
        replay.results.append([value for number, _, value in rows if int(number) == replay.number])
    return pairs


def difference(replay, direct):
    steps = [*replay.script.steps[: len(replay.results) - 1], "committed rows"]
    for index, (got, expected) in enumerate(zip(replay.results, direct.results, strict=True)):
        if got != expected:
            return f"{describe(replay, steps[: index + 1])}\n  directly: {expected}\n  proxy:    {got}"
    return ""


def describe(replay, steps):
    script, shown = replay.script, [f"{step!r:.150}" for step in steps]
    shown.insert(script.switchover_at, "SWITCHOVER")
    return f"session {replay.number}, {script.topic.__name__} {script.options}: {', '.join(shown)}"


def test_each_result_is_equal_or_a_retryable_error(pairs):
    counts = {topic.__name__: Counter() for topic in PLAIN + HARD}
    for replay, direct in pairs:
        counts[replay.script.topic.__name__]["DIFFERENT" if difference(replay, direct) else replay.closed_for or "moved"] += 1
    print(f"\n{len(pairs)} sessions, {sum(len(replay.results) for replay, _ in pairs)} results")
    for name, outcomes in (counts | {"all": sum(counts.values(), Counter())}).items():
        print(f"{name:32}", ", ".join(f"{count} {outcome}" for outcome, count in outcomes.most_common()))
    if differences := list(filter(None, itertools.starmap(difference, pairs))):
        pytest.fail("\n".join(differences), pytrace=False)


def test_new_primary_takes_each_state_that_the_proxy_has_accepted(pairs):
    failed = [describe(replay, replay.script.steps) for replay, _ in pairs if replay.closed_for == "restore_failed"]
    assert failed == []


def test_plain_sessions_move(pairs):
    plain = [replay for replay, _ in pairs if replay.script.topic in PLAIN]
    assert plain
    if closed := [f"[{replay.closed_for}] {describe(replay, replay.script.steps)}" for replay in plain if replay.closed_for]:
        pytest.fail("\n".join(closed), pytrace=False)
