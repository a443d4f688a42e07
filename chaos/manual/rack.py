"""The hardware around db1 and db2: two simulated IPMI controllers each, their power, and the link between them."""

import os
import subprocess
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

from commands import CHAOS, run, wait_for

HOSTS = ("db1", "db2")
PASSWORD = "hunter2-for-bmc"
WORK, CGROUP = Path(os.environ["REGENT_MACHINES"]), Path(os.environ["group"])  # noqa: SIM112 (machines.sh exports it)
SWITCH = CHAOS / "manual/bmc.sh"
LAN = """name "bmc"
set_working_mc 0x20
startlan 1
  addr {address} 623
  priv_limit admin
  allowed_auths_admin md5
  guid 00112233445566778899aabbccddeeff
endlan
chassis_control "{switch} {machine}"
user 2 true "fence" "{password}" admin 30 md5
"""
CONTROLLER = "mc_setbmc 0x20\nmc_add 0x20 0 no-device-sdrs 1 1 0 0x9f 1 1\nmc_enable 0x20\n"


def devices(host: str) -> list[str]:
    return [f"10.0.0.{tens}{host[-1]}" for tens in (1, 2)]


def other(host: str) -> str:
    return HOSTS[1 - HOSTS.index(host)]


@contextmanager
def controllers() -> Iterator[None]:
    (WORK / "power-offs").touch()
    with ExitStack() as stack:
        for address in devices("db1") + devices("db2"):
            (home := WORK / address).mkdir()
            (home / "lan").write_text(LAN.format(address=address, switch=SWITCH, machine=address[-1], password=PASSWORD))
            (home / "commands").write_text(CONTROLLER)
            run("ip", "address", "add", f"{address}/32", "dev", "wire")
            command = ["ipmi_sim", "-n", "-c", "lan", "-f", "commands", "-s", str(home)]
            stack.callback(stack.enter_context(subprocess.Popen(command, cwd=home, stdout=subprocess.DEVNULL)).kill)
        yield


def power_offs() -> list[str]:
    """The hosts that a controller has switched off."""
    return (WORK / "power-offs").read_text().split()


def is_on(host: str) -> bool:
    return run(SWITCH, host[-1], "get", "power").strip() == "power:1"


def unplug(host: str) -> None:
    run(SWITCH, host[-1], "unplug")
    wait_for(f"{host} to be off", lambda: not is_on(host), 60, pause=0.1)


def attach_disk(host: str) -> Path:
    """Moves Regent's files of a stopped host to a file system of their own, and returns its mount point."""
    image, directory = WORK / "disk", WORK / f"hosts/{host}/root/var/lib/regent"
    run("mkfs.ext4", "-q", "-d", directory, image, "4G")
    run("mount", "-o", "loop", image, directory)
    return directory


@contextmanager
def hung(disk: Path) -> Iterator[None]:
    run("fsfreeze", "--freeze", disk)
    try:
        yield
    finally:
        run("fsfreeze", "--unfreeze", disk)


@contextmanager
def paused(host: str) -> Iterator[None]:
    freeze = CGROUP / f"m{host[-1]}/cgroup.freeze"
    freeze.write_text("1")
    yield
    freeze.write_text("0")


def suspend(host: str) -> None:
    """The host stands still, answers no packet, and counts as off."""
    run("ip", "link", "set", f"v{host[-1]}", "nomaster")
    (CGROUP / f"m{host[-1]}/cgroup.freeze").write_text("1")
    (WORK / f"suspended-{host}").touch()


def resume(host: str) -> None:
    (WORK / f"suspended-{host}").unlink()
    (CGROUP / f"m{host[-1]}/cgroup.freeze").write_text("0")
    run("ip", "link", "set", f"v{host[-1]}", "master", "wire")


@contextmanager
def cut_link() -> Iterator[None]:
    """Clients and controllers still reach both hosts. The cut survives a boot."""

    def isolate(state: str) -> None:
        for host in HOSTS:
            (WORK / f"hosts/{host}/isolated").write_text(state)
        for host in filter(is_on, HOSTS):
            run("bridge", "link", "set", "dev", f"v{host[-1]}", "isolated", state)

    isolate("on")
    yield
    isolate("off")


@contextmanager
def unreachable(addresses: list[str]) -> Iterator[None]:
    for address in addresses:
        run("ip", "address", "delete", f"{address}/32", "dev", "wire")
    yield
    for address in addresses:
        run("ip", "address", "add", f"{address}/32", "dev", "wire")
