"""`regentctl doctor` names real faults in a cluster of two servers and a witness, and its support bundle has no secrets."""

import http.server
import json
import os
import re
import shutil
import subprocess
import threading

import pytest
from cluster import PROGRAMS, SECRET, Cluster, Member
from commands import error_of, run, wait_for, wait_for_answer
from machine import PASSWORD, POSTGRES, USER, Install, directory, own_network, with_clock


class Witness(Member):
    def entry(self):
        return super().entry() | {"witness": True, "database": ""}

    def write_config(self):
        config, file = (json.loads(super().write_config().read_text()), self.home / "witness.yaml")
        kept = {key: value for key, value in config.items() if key not in ("database", "supervisor", "backup")}
        file.write_text(json.dumps(kept | {"witness": True}))
        return file


@pytest.fixture(scope="module")
def shop():
    install = Install()
    with own_network(), Cluster(2, install) as shop:
        shop.members.append(Witness(shop, 3))
        volumes = [member.data.parent for member in shop.members[:2]]
        for volume in volumes:
            run("mount", "-t", "tmpfs", "-o", f"size=8g,uid={USER},gid={USER},mode=755", "none", volume)
            run("mount", "--bind", volume, f"{install.root}{volume}")
        for member in shop.members:
            member.start()
        yield shop
    for volume in volumes:
        run("umount", "--lazy", f"{install.root}{volume}", volume)


def doctor(shop, *args, token=("--token-file", SECRET)):
    command = [PROGRAMS / "regentctl", "doctor", f"--address=127.0.0.1:{shop.first.ports['api']}", *token, *args]
    return subprocess.run(command, capture_output=True, text=True, timeout=120)


def expect(shop, code, *expected, checks=None, **options):
    """Waits for this exit code and exactly these problems."""

    def problems():
        done = doctor(shop, "--output=json", **options)
        found = [one for one in json.loads(done.stdout)["findings"] if one["status"] not in ("ok", "skipped")]
        assert all(one["remedy"] for one in found)
        found = [one for one in found if not checks or one["check"] in checks]
        return done.returncode, {f"{one['status']} {one['check']} {one['member'] or ''}".strip() for one in found}

    try:
        wait_for_answer((code, set(expected)), problems)
    finally:
        print(doctor(shop, **options).stdout)


def test_a_healthy_cluster_passes_only_if_every_check_ran(shop):
    expect(shop, 0)
    expect(
        shop, 5, "unknown ports m1", "unknown ports m2", "unknown ports m3", "unknown addresses", "unknown parameters", token=()
    )


def test_probes_never_reach_the_server(shop):
    def connections():
        metrics = run("curl", "-sSf", "--noproxy", "*", f"http://127.0.0.1:{shop.first.ports['api']}/metrics").splitlines()
        routed = [line for line in metrics if line.startswith("regent_router_connections_total")]
        aborted = "0" if POSTGRES else shop.first.admin().sql("SHOW GLOBAL STATUS LIKE 'Aborted_connects'")
        return sum(int(line.split()[-1]) for line in [*routed, aborted])

    shop.db.sql("SELECT 1")
    before = connections()
    for _ in range(20):
        assert "open: peer, database, read-write" in doctor(shop).stdout
    # The agent itself reads the server's certificate every 30 s, without a login.
    assert 0 < before <= connections() < before + 10


def test_closed_port(shop):
    port = shop.members[1].ports["read_write"]
    run("nft", f"table inet closed {{ chain input {{ type filter hook input priority 0; tcp dport {port} drop; }}; }}")
    expect(shop, 6, "warning ports m2")
    run("nft", "delete table inet closed")


def test_nearly_full_disk(shop):
    volume = shop.members[1].data.parent
    run("fallocate", "--length=1G", volume / "ballast")
    run("mount", "-o", f"remount,size={shutil.disk_usage(volume).used * 100 // 93}", volume)
    expect(shop, 1, "failed disks m2", checks=["disks"])
    (volume / "ballast").unlink()
    run("mount", "-o", "remount,size=8g", volume)
    expect(shop, 0)


def test_broken_repository(shop):
    away = shop.store.rename(shop.home / "away")
    shop.store.touch()
    shop.db.sql("CREATE TABLE unarchived (n int PRIMARY KEY)")
    expect(shop, 1, "failed backups")
    shop.store.unlink()
    away.rename(shop.store)
    expect(shop, 0)


def test_stopped_member_and_skewed_clock(shop, monkeypatch):
    witness = shop.members[2]
    witness.stop()
    unknown = [f"unknown {check} m3" for check in ("ports", "clocks", "versions", "certificates", "backups")] + [
        "unknown parameters"
    ]
    expect(shop, 1, "failed quorum", "failed failover", "failed members m3", "warning ports m3", "unknown addresses", *unknown)
    with monkeypatch.context() as patch:
        command = witness.command("run")
        patch.setattr(witness, "command", lambda _: [*with_clock("+90"), *command])
        witness.start()
    expect(shop, 6, "warning clocks m3")
    witness.stop()
    witness.start()
    expect(shop, 0)


def test_expiring_certificate(shop):
    ca = shop.home / "tls/ca.pem"
    original = ca.read_text()
    for days, code, status in (("20", 6, "warning"), ("3", 1, "failed")):
        ca.write_text(run("openssl", "x509", "-key", ca.with_suffix(".key"), "-days", days, stdin=original, quiet=True))
        expect(shop, code, *(f"{status} certificates m{number}" for number in (1, 2, 3)))
    ca.write_text(original)


def test_the_machines_file_is_the_default_and_its_credentials_need_sudo(shop):
    etc, address = directory(), f"127.0.0.1:{shop.first.ports['api']}"
    shutil.copy(PROGRAMS / "regentctl", etc)
    os.chmod(shutil.copy(SECRET, directory(etc, "regent") / "token"), 0o600)
    (etc / "regent/ctl.yaml").write_text(json.dumps({"addresses": [address], "token_file": "/etc/regent/token"}))

    def ctl(user, *args):
        with_etc = ["unshare", "--mount", "sh", "-c", 'mount --bind "$0" /etc && exec "$@"', etc]
        return run(*with_etc, "setpriv", f"--reuid={user}", "/etc/regentctl", *args, env={"HOME": str(etc)})

    assert "Bootstrap" in ctl(0, "audit")
    assert "run it with sudo" in error_of(lambda: ctl(USER, "list"))
    assert "m2" in ctl(USER, "list", "--address", address)
    (etc / ".config/regent").mkdir(parents=True)
    (etc / ".config/regent/ctl.yaml").write_text(json.dumps({"addresses": [address]}))
    assert "m2" in ctl(USER, "list")


class Refusing(http.server.BaseHTTPRequestHandler):
    """An object store and webhook that repeats the request in its refusal, as S3 does in some errors."""

    def refuse(self):
        self.rfile.read(int(self.headers.get("Content-Length", 0)))
        self.send_response(400)
        self.end_headers()
        self.wfile.write(f"<Error><Code>Unexpected</Code>{self.path} {self.headers}</Error>".encode())

    do_GET = do_PUT = do_POST = do_HEAD = refuse


def plant_credentials(shop, url):
    files = {
        "s3": f"aws_access_key_id = PLANTED1\naws_secret_access_key = PLANTED2\naws_session_token = PLANTED3\n"
        f"aws_region = test\naws_endpoint = {url}",
        "url": f"{url}/hooks/PLANTED4",
        "key": "PLANTED5" * 4,
    }
    for name, text in files.items():
        (shop.home / name).write_text(text)
        (shop.home / name).chmod(0o600)
        shutil.chown(shop.home / name, USER)
    shop.stop()
    shop.config["backup"] |= {"store": "s3://backups", "options_file": shop.home / "s3"}
    hook = {"name": "pager", "format": "webhook", "url_file": shop.home / "url", "secret_file": shop.home / "key"}
    shop.config["notifications"] = [hook]
    for member in shop.members:
        member.start()
    wait_for("the store's refusal", lambda: "s3://backups" in doctor(shop).stdout)
    expect(shop, 1, checks=["primary", "failover"])
    assert error_of(lambda: shop.ctl("notifications", "test"))
    assert error_of(lambda: shop.ctl("config", "set", "durability=PLANTED6"))


def plant_literals(shop):
    insert = "INSERT INTO cards VALUES ('PLANTED7\nPLANTED8')"
    shop.db.sql("CREATE TABLE cards (number varchar(40) PRIMARY KEY)")
    if POSTGRES:
        assert error_of(lambda: shop.db.sql(f"{insert}; {insert}"))
        return
    # The replica's applier fails on the duplicate, and its agent quotes the error.
    replica = shop.members[2 - shop.primary().number].admin()
    wait_for("the table", lambda: replica.sql("SELECT count(*) FROM cards"))
    replica.sql(f"SET GLOBAL read_only = 0; SET sql_log_bin = 0; {insert}; SET GLOBAL read_only = 1")
    shop.db.sql(insert)
    wait_for("the replica's error", lambda: re.search("Duplicate entry|1062", doctor(shop).stdout), pause=0.1)


def test_the_public_status_and_the_bundle_have_no_secrets(shop):
    with http.server.ThreadingHTTPServer(("127.0.0.1", 0), Refusing) as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        plant_credentials(shop, f"http://127.0.0.1:{server.server_port}")
        plant_literals(shop)
        for member in shop.members:
            for path in ("patroni", "cluster", "backups", "metrics"):
                assert "PLANTED" not in run("curl", "-sS", f"http://127.0.0.1:{member.ports['api']}/{path}")
        bundle = directory() / "support.tar.gz"
        assert doctor(shop, "--bundle", bundle).returncode == 1
        server.shutdown()

    run("tar", "-xzf", bundle, "-C", bundle.parent)
    top = bundle.parent / "regent-support"
    files = {str(file.relative_to(top)): file.read_text() for file in top.rglob("*.*")}
    assert "INFO" in files["m1/agent.log"] and "regent_db_up" in files["m2/metrics.txt"]
    assert "PATCH /config" in files["m1/journal.json"] and "pager" in files["m3/notifications.json"]
    keys = [key.read_text().splitlines()[2] for key in shop.home.glob("tls/*.key")]
    for secret in ("PLANTED", PASSWORD, *keys):
        assert not [(name, line) for name, text in files.items() for line in text.splitlines() if secret in line]

    written = bundle.read_bytes()
    assert bundle.stat().st_mode & 0o777 == 0o600
    for path in (bundle, top / "missing/support.tar.gz"):
        refused = doctor(shop, "--bundle", path)
        assert (refused.returncode, refused.stdout) == (2, "") and "pass another file" in refused.stderr
    assert bundle.read_bytes() == written


def test_lost_quorum_and_no_agent(shop):
    for member in shop.members[1:]:
        member.stop()
    expect(shop, 1, "failed primary", "failed quorum", "failed failover", checks=["primary", "quorum", "failover"])
    shop.stop()
    bundle = directory() / "support.tar.gz"
    assert doctor(shop, "--bundle", bundle).returncode == 3
    report = json.loads(run("tar", "-xzOf", bundle, "regent-support/report.json"))
    assert {finding["status"] for finding in report["findings"]} == {"failed", "unknown"}
