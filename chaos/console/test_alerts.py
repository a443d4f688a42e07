"""A full volume, an expiring certificate and a broken backup repository are notified, and so is their end."""

import shutil
import time

from commands import run, step
from fixtures import AuditedCluster, kill_member
from machine import USER


def test_each_alert_fires_and_resolves(receiver):
    cluster = AuditedCluster(receiver, members=1)
    volume, tls, away = cluster.first.data.parent, cluster.home / "tls", cluster.home / "away"
    run(cluster.programs / "regent", "certs", "--dir", tls, "--cluster=shop", "--member=1=m1")
    cluster.config["tls"] = {"ca": tls / "ca.pem", "cert": tls / "m1.pem", "key": tls / "m1.key"}
    run("mount", "--types=tmpfs", f"--options=size=2g,mode=755,uid={USER},gid={USER}", "tmpfs", volume)

    def wait_for_all(kind):
        began = time.time()
        for condition in ("volume_full", "certificate_expiring", "backup_failing"):
            event = receiver.wait_for(kind, condition=condition)
            step(f"after {event['received'] - began:.1f} s: {event['data']['summary']}")

    def issue(days):
        x509, ca = ["openssl", "x509", "-copy_extensions", "copy"], ["-CA", tls / "ca.pem", "-CAkey", tls / "ca.key"]
        request = run(*x509, "-x509toreq", "-in", tls / "m1.pem", "-key", tls / "m1.key", quiet=True)
        run(*x509, "-req", *ca, "-days", str(days), "-out", tls / "next.pem", stdin=request)
        (tls / "next.pem").replace(tls / "m1.pem")

    try:
        cluster.start().wait_for_base()
        usage = shutil.disk_usage(volume)
        run("fallocate", "--length", str(usage.free - usage.total // 12), volume / "filler")
        issue(days=10)
        cluster.store.rename(away)
        cluster.store.touch()
        cluster.db.sql("CREATE TABLE unarchived (id int PRIMARY KEY)")
        wait_for_all("alert.firing")

        (volume / "filler").unlink()
        issue(days=100)
        cluster.store.unlink()
        away.rename(cluster.store)
        wait_for_all("alert.resolved")
    finally:
        kill_member(cluster.first)
        run("umount", "--lazy", volume)
