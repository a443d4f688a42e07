"""Two hosts with power fencing and a virtual IP, in this order on one cluster. FENCING_ROUNDS repeats the faults."""

import json
import os
import re
import time
from collections import defaultdict
from contextlib import contextmanager
from statistics import median

import pytest
import rack
import writers
from commands import step, wait_for, wait_for_answer
from dba import ENGINE, IS_POSTGRES, app_client, boot, ctl, power_off, primary_host, sql
from hosts import succeeds
from page import Page, execute, run
from rack import HOSTS, other
from test_setup import firewall
from writers import VIRTUAL_IP

PAGE = Page("start/power-fencing")
ROUNDS = int(os.environ.get("FENCING_ROUNDS", "10"))
TOLERANCE = 5
# Longer than a member needs to fence and take over.
TAKEOVER_SECONDS = 12
CACHE = "--cache-mb 128"
# By fault: the seconds until writes resumed, and the fence agent's share of them.
OUTAGES = defaultdict(list)


def member(host):
    return f"m{host[-1]}"


def refused(host, command, message):
    result = execute(host, command)
    print(result.stdout)
    assert result.returncode != 0 and message in result.stdout and rack.PASSWORD not in result.stdout


def token():
    return json.loads(run("db1", "regent init --json 2>/dev/null"))["token"]


def install():
    """Follows the guide, and adds a fallback device for each host."""
    Page("start/linux").paste("Install the package")
    PAGE.paste("List the fence devices", values={"BMC_PASSWORD": rack.PASSWORD})
    run("db1", r"sed -i -E '/agent:/{N;p;s/ip: 10.0.0.1/ip: 10.0.0.2/}' fencing.yaml")
    run("db1", f"sed 's/{rack.PASSWORD}/&x/' fencing.yaml > wrong.yaml")
    refused("db1", "regent init --fencing-file wrong.yaml", "[FenceDeviceFailed]")
    refused(
        "db1", "sed s/password/pasword/ fencing.yaml > wrong.yaml; regent init --fencing-file wrong.yaml", "no option `pasword`"
    )
    refused("db1", "regent init --virtual-ip 10.0.0.3", "[AddressInUse]")
    assert not succeeds("db1", "test -e /etc/regent/regent.yaml")
    PAGE.paste("Create the cluster", values={"--cluster shop": f"--cluster shop {CACHE}"})
    with rack.unreachable(rack.devices("db1")[1:]):
        refused("db2", f"regent join 10.0.0.1:7002 --token {token()} --dry-run", "fence_ipmilan at 10.0.0.21: ")
    PAGE.paste("Join the second host", "Check", values={"TOKEN": f"{token()} {CACHE}"})
    run("db2", f"{app_client()} 'CREATE TABLE regent_apps (id bigint PRIMARY KEY)'")
    assert rack.power_offs() == []


@pytest.fixture(scope="module", autouse=True)
def cluster():
    with rack.controllers():
        install()
        with writers.running():
            wait_until_ready()
            yield
    print(f"\n{ENGINE}: {len(writers.acknowledged())} rows acknowledged. Goal: {TOLERANCE} s + fencing + 3 s.")
    for fault, rounds in OUTAGES.items():
        (resumed, fencing), extra = zip(*rounds, strict=True), [total - TOLERANCE - fence for total, fence in rounds]
        print(
            f"{fault}: writes resumed after {median(resumed):.1f} s (max {max(resumed):.1f}), fencing {median(fencing):.1f} s,",
            end=" ",
        )
        print(f"rest at most {max(extra):.1f} s, {sum(each <= 3 for each in extra)} of {len(rounds)} within the goal")


def wait_until_ready():
    def is_ready():
        view = ctl("list")
        members = [each for each in view["members"] if each["role"] in ("primary", "replica") and not each["problem"]]
        return (
            view["serving"]["ok"] and view["sync"]["mode"] == "sync" and len(members) == 2 and fencing_states() == ["ready"] * 2
        )

    wait_for("two members that can fence each other", is_ready, 300, pause=1)
    writers.wait_for_commits()


def fencing_states():
    return [each["state"] for each in ctl("fencing")["members"]]


def assert_no_row_is_lost():
    acknowledged = writers.acknowledged()
    assert acknowledged - set(sql("SELECT id FROM regent_apps").split()) == set()


@contextmanager
def checked(*, fenced=()):
    """Afterwards both hosts run again, only `fenced` was switched off, and the two servers never took turns in acknowledging."""
    began, before = time.time(), rack.power_offs()
    yield
    boot(*(host for host in HOSTS if not rack.is_on(host)))
    wait_until_ready()
    assert rack.power_offs() == [*before, *fenced]
    assert len(writers.acknowledging_hosts(began)) in (1, 2)
    assert_no_row_is_lost()


def await_takeover(fault, survivor, began):
    wait_for(f"{other(survivor)} to be off", lambda: not rack.is_on(other(survivor)), 90)
    writers.wait_for_commits()
    log = execute(survivor, f"journalctl -u regent-agent --since @{began:.0f} -o cat").stdout
    (fencing_ms,) = re.findall(r"confirmed the power-off.* ms=(\d+)", log)
    OUTAGES[fault].append((writers.longest_gap(began)[1] - began, int(fencing_ms) / 1000))
    step("{}: writes resumed after {:.1f} s, fencing took {:.1f} s".format(fault, *OUTAGES[fault][-1]))


def lose_power(host):
    fault, began = f"power loss of the {'primary' if host == primary_host() else 'replica'}", time.time()
    rack.unplug(host)
    await_takeover(fault, other(host), began)


def primary_loses_power(primary, _number):
    with checked():
        lose_power(primary)


def replica_loses_power(primary, _number):
    with checked():
        lose_power(other(primary))


def link_is_cut(primary, _number):
    with checked(fenced=[other(primary)]), rack.cut_link():
        await_takeover("cut link", primary, time.time())


def primary_is_paused(primary, number):
    """Every second round needs the fallback device."""
    with checked(fenced=[primary]), rack.unreachable(rack.devices(primary)[: number % 2]), rack.paused(primary):
        await_takeover("paused primary", other(primary), time.time())


def devices_are_unreachable(primary, _number):
    survivor, confirm = other(primary), f"regentctl fencing confirm {member(primary)}"
    with checked(), rack.unreachable(rack.devices(primary)):
        rack.unplug(primary)
        time.sleep(TAKEOVER_SECONDS)
        run(survivor, "regentctl list", f"…`{confirm}` [FencingFailed]", poll=True)
        assert not writers.acknowledged(since=time.time() - TAKEOVER_SECONDS + 1)
        run(survivor, f"{confirm} --yes", f"{member(survivor)} continues without {member(primary)}…")
        writers.wait_for_commits()


def boot_stale(host):
    boot(host)
    assert_stale(host)


def assert_stale(host):
    """The host must not take over, even on request."""
    run(host, f"regentctl --address 10.0.0.{host[-1]}:8008 list", "…[TakeoverUnsafe]", poll=True)
    time.sleep(TAKEOVER_SECONDS)
    refused(host, f"regentctl fencing confirm {member(other(host))} --yes", "[TakeoverUnsafe]")
    assert not succeeds(host, f"ip address | grep {VIRTUAL_IP}")


def only_the_stale_host_returns(primary, number):
    stale = primary if number % 2 else other(primary)
    with checked():
        lose_power(stale)
        rack.unplug(other(stale))
        both_off = time.time()
        boot_stale(stale)
        assert not writers.acknowledged(since=both_off + 1)


def only_the_stale_host_is_resumed(primary, number):
    stale = other(primary) if number % 2 else primary
    with checked():
        rack.suspend(stale)
        run(other(stale), "regentctl fencing", f"…{member(other(stale))} has the only vote…", poll=True)
        writers.wait_for_commits()
        rack.suspend(other(stale))
        both_suspended = time.time()
        rack.resume(stale)
        assert_stale(stale)
        assert not writers.acknowledged(since=both_suspended + 1)
        rack.resume(other(stale))


FAULTS = [
    primary_loses_power,
    replica_loses_power,
    link_is_cut,
    primary_is_paused,
    devices_are_unreachable,
    only_the_stale_host_returns,
    only_the_stale_host_is_resumed,
]


@pytest.mark.parametrize("fault", FAULTS)
@pytest.mark.parametrize("number", range(1, ROUNDS + 1))
def test_fault(fault, number):
    fault(primary_host(), number)


def test_certificates_cover_the_virtual_ip():
    verify = "--ssl-mode=VERIFY_IDENTITY" if ENGINE == "mysql" else "--ssl-verify-server-cert"
    client = app_client().replace("10.0.0.2", VIRTUAL_IP) + " 'SELECT 1'"
    client = f"PGSSLMODE=verify-full PGSSLROOTCERT=ca.crt {client}" if IS_POSTGRES else f"{client} --ssl-ca=ca.crt {verify}"
    run("db2", f"regentctl certs database-ca > ca.crt; {client}; {client.replace('6001', '6002')}", "1\n1", poll=True)
    for host in HOSTS:
        with checked():
            run(host, "sed -i '/^virtual_ip/s/ }/, name: db.example }/' /etc/regent/regent.yaml; systemctl reload regent-agent")
    run("db2", f"echo {VIRTUAL_IP} db.example >> /etc/hosts; {client.replace(VIRTUAL_IP, 'db.example')}", "1", poll=True)


def findings(*checks):
    report = json.loads(execute("db2", "regentctl --output json doctor 2>/dev/null").stdout)
    return [f"{each['status']}: {each['message']}" for each in report["findings"] if each["check"] in checks]


def test_doctor_finds_an_unreachable_fallback():
    with checked():
        assert [each[:3] for each in findings("fencing", "quorum", "failover")] == ["ok:"] * 4
        with rack.unreachable(["10.0.0.22"]):
            assert any(each.startswith("warning: fence_ipmilan at 10.0.0.22") for each in findings("fencing"))
        refused("db2", "regentctl fencing confirm m1 --yes", "accepts connections")


def test_doctor_finds_two_holders_and_a_stopped_keepalived():
    with checked(), firewall("db2", "ip protocol 112"):
        wait_for_answer([f"failed: several members hold {VIRTUAL_IP}: m1, m2"], lambda: findings("virtual-ip"))
    with checked():
        run("db1", "systemctl stop regent-virtual-ip")
        wait_for_answer([f"ok: m2 holds {VIRTUAL_IP}", "warning: keepalived does not check m1"], lambda: findings("virtual-ip"))
        run("db1", "systemctl start regent-virtual-ip")


def test_short_faults_fence_nobody():
    epoch = ctl("list")["epoch"]
    for fault in (rack.cut_link(), *map(rack.paused, HOSTS)):
        with checked(), fault:
            time.sleep(TOLERANCE - 0.5)
    for host in HOSTS:
        for command in ("reload", "kill --signal=KILL"):
            with checked():
                run(host, f"systemctl {command} regent-agent")
    assert ctl("list")["epoch"] == epoch


def test_outage_of_the_whole_network_fences_nobody():
    with checked(), rack.unreachable(rack.devices("db1") + rack.devices("db2")), rack.cut_link():
        time.sleep(TAKEOVER_SECONDS)


def test_fenced_host_does_not_fence_back():
    primary = primary_host()
    with checked(fenced=[other(primary)]), rack.cut_link():
        await_takeover("cut link", primary, time.time())
        boot_stale(other(primary))
        writers.wait_for_commits()


def wait_until_replica_leads():
    def leads():
        view = ctl("list")
        return view["leader"] not in (None, view["primary"]) and all(each["age_ms"] is not None for each in view["members"])

    wait_for("the replica to be the Raft leader", leads)
    writers.wait_for_commits()


def test_replica_behind_a_one_way_firewall_is_fenced():
    replica = other(primary_host())
    with checked(fenced=[replica]):
        wait_until_replica_leads()
        run(replica, "nft 'table inet test { chain input { type filter hook input priority 0; tcp dport 7001 drop; }; }'")
        wait_for("the power-off", lambda: not rack.is_on(replica), 90)
        writers.wait_for_commits()


def test_replica_with_a_hung_disk_is_fenced():
    """The takeover commits a `Degraded` entry whose outcome the primary never learned."""
    replica, before = other(primary_host()), rack.power_offs()
    with checked():
        power_off(replica)
        disk = rack.attach_disk(replica)
    with checked(fenced=[replica]):
        wait_until_replica_leads()
        with rack.hung(disk):
            wait_for("the power-off", lambda: rack.power_offs() != before, 90)
        writers.wait_for_commits()


def test_planned_reboots_need_no_fence_device():
    primary = primary_host()
    for host in (other(primary), primary):
        with checked(), rack.unreachable(rack.devices(host)):
            began = time.time()
            power_off(host)
            time.sleep(TAKEOVER_SECONDS)
            writers.wait_for_commits()
            start, end = writers.longest_gap(began)
            step(f"shutdown of the {'primary' if host == primary else 'replica'}: longest gap {end - start:.1f} s")
    with checked():
        run("db2", "regentctl restart --yes", "the rolling restart is complete")


def test_primary_starts_alone_after_a_clean_shutdown_of_both():
    primary = primary_host()
    with checked():
        power_off(other(primary), primary)
        boot(primary)
        writers.wait_for_commits()


def test_pause_turns_fencing_off():
    with checked():
        run("db2", "regentctl pause")
        wait_for("the primary to have the only vote", lambda: "alone" in fencing_states())
        with rack.cut_link():
            time.sleep(TAKEOVER_SECONDS)
            writers.wait_for_commits()
        run("db2", "regentctl resume", poll=True)


def test_invalid_fencing_file_leaves_the_vote_to_the_primary():
    primary, file = primary_host(), "/etc/regent/fencing.yaml"
    with checked():
        refused(other(primary), f"sed -i s/options:/option:/ {file}; systemctl reload regent-agent", "failed")
        run(other(primary), "systemctl kill --signal=KILL regent-agent")
        wait_for_answer(["alone" if host == primary else "not_ready" for host in HOSTS], fencing_states)
        writers.wait_for_commits()
        run(other(primary), f"sed -i s/option:/options:/ {file}; systemctl reload regent-agent")


def test_confirmation_works_after_an_agent_restart():
    with checked(), rack.unreachable(rack.devices("db1")):
        rack.unplug("db1")
        run("db2", "systemctl kill --signal=KILL regent-agent")
        PAGE.paste("If fencing fails", "Confirm a power-off by hand")
        writers.wait_for_commits()


def test_password_is_in_no_argument_log_or_reply():
    spy = 'printf \'#!/bin/sh\\necho "$@" >>/var/lib/regent/agent/arguments\\nexec /usr/bin/ipmitool.real "$@"\' > ipmitool'
    run("db2", f"cd /usr/bin; cp ipmitool ipmitool.real; rm ipmitool; {spy}; chmod 755 ipmitool")
    replies = "for command in fencing list audit 'config show'; do regentctl --output json $command; done"
    seen = execute("db2", f"{replies}; journalctl; cat /var/lib/regent/agent/arguments").stdout
    assert "chassis power status" in seen and "power off m" in seen and rack.PASSWORD not in seen
    run("db2", "stat -c '%U %G %a' /etc/regent/fencing.yaml", "root regent 640")


def test_witness_converts_the_cluster_online():
    primary, epoch, before = primary_host(), ctl("list")["epoch"], rack.power_offs()
    PAGE.paste("Add a witness", values={"TOKEN": token()})
    wait_for("fencing to end", lambda: fencing_states() == ["inactive"] * 2)
    assert ctl("list")["epoch"] == epoch and not succeeds("db3", "test -e /etc/regent/fencing.yaml")
    with rack.paused(primary):
        writers.wait_for_commits()
    run("db2", "regentctl list", f"{member(primary)} replica … yes", poll=True)
    assert rack.power_offs() == before
    assert_no_row_is_lost()
