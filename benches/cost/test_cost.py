"""Measures, and asserts only that both sides kept their primary and their replicas."""

import json
import os
from contextlib import ExitStack
from dataclasses import asdict
from pathlib import Path
from statistics import median

from distant_hosts import DistantHost
from figures import positive
from host_cluster import ClusterWithBackups, started
from plain import plain_host, replicate, shared_settings
from side import Side

CPU_PERCENT, ROUNDS, SECONDS = positive("CPU_PERCENT", 40), positive("ROUNDS", 5), positive("ROUND_SECONDS", 20)
ROUND_TRIP_MS, LOAD, SATURATED_ROUNDS = 2, 0.8, 2


def alternate(sides, rounds, rate):
    """Every other round runs in reverse, so that a drift of the machine's speed affects both sides alike."""
    runs = {name: [] for name in sides}
    for number in range(rounds):
        for name in sorted(sides, reverse=number % 2 == 1):
            runs[name].append(asdict(sides[name].run(SECONDS, rate)))
            print(name, f"at {rate}/s" if rate else "saturated", runs[name][-1], flush=True)
    return runs


def summary(runs):
    def figures(key):
        plain, regent = ([run[key] for run in runs[name]] for name in ("plain", "regent"))
        ratios = [round(ours / theirs, 2) for ours, theirs in zip(regent, plain, strict=True)]
        medians = {"plain": median(plain), "regent": median(regent), "ratio": median(ratios)}
        return {name: round(value, 2) for name, value in medians.items()} | {"range": [min(ratios), max(ratios)]}

    return {key: figures(key) for key in ("commits_per_s", "applied_per_s", "p99_ms")}


def test_cost():
    with started(3, product=ClusterWithBackups, host=DistantHost) as cluster, ExitStack() as stack:
        primary, epoch = cluster.wait_healthy(), cluster.view()["epoch"]
        others = [stack.enter_context(plain_host(cluster.install, cluster.home, number)) for number in (4, 5, 6)]
        replicate(cluster.install, others, shared_settings(primary, cluster.client(primary)))
        sides = {
            "plain": Side(cluster.install, others[0], others[1:]),
            "regent": Side(cluster.install, primary, [host for host in cluster.hosts if host != primary]),
        }
        for side in sides.values():
            side.run(1)
            for host in side.hosts:
                stack.enter_context(host.cpu(CPU_PERCENT))
                stack.enter_context(host.round_trip(ROUND_TRIP_MS))
        saturated = summary(alternate(sides, SATURATED_ROUNDS, 0))
        rate = round(LOAD * saturated["applied_per_s"]["plain"])
        report = json.dumps({"saturated": saturated, "rate": rate, "at_rate": summary(alternate(sides, ROUNDS, rate))})
        print(report)
        if path := os.environ.get("REPORT"):
            Path(path).write_text(report)
        assert (cluster.view()["epoch"], cluster.view()["sync"]["mode"]) == (epoch, "sync")
