"""The RPM's files and scripts through an installation, an upgrade and a removal. Run by fresh.sh, with Debian's `rpm`."""

from hosts import succeeds, wait_for_members
from test_packages import HOSTS, SERVER, at_once, client, create_cluster, deliver_newer_package, epoch_and_servers, sql
from workload import writing

# RPM's database does not know Debian's systemd.
INSTALL = "rpm --upgrade --nodeps regent.rpm"


def test_rpm(tmp_path):
    deliver_newer_package(tmp_path, "rpm")
    create_cluster(INSTALL)
    deliver_newer_package(tmp_path, "rpm")
    with writing(client, sql) as writer:
        before = epoch_and_servers()
        at_once(f"{INSTALL}; rpm --verify --nodeps regent; systemctl is-enabled regent-agent")
        writer.report_gap("the package was upgraded on all machines at once")
        assert epoch_and_servers() == before
    for host in reversed(HOSTS):
        assert succeeds(host, "rpm --erase regent")
        assert not succeeds(host, f"pgrep -x 'regent|{SERVER}' || test -e /usr/bin/regent")
    at_once(f"{INSTALL}; systemctl enable --now regent-supervisor regent-agent")
    wait_for_members()
    writer.check(sql)
