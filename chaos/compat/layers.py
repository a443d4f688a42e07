"""Fails if a dependency between crates or features points upwards, or if a crate declares one that it never names."""

import json
import re
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
# From the bottom. A crate may use those of earlier lines only.
CRATES = [
    "compat core sys logformat connlimit net login client access console",
    "supervisor certs doors journal proxyapi",
    "engine consensus api router proxy kube ctl controller",
    "archive",
    "node",
    "runtime dataops setup",
    "regent",
]
# These run away from the database, and use nothing else.
COMMON = ["access", "client", "certs", "console", "core", "journal", "proxyapi", "sys"]
CLIENTS = {"ctl": COMMON, "controller": [*COMMON, "compat", "connlimit"]}
# The modules of `dataops`, by the same rule.
FEATURES = [
    "server_user target_time",
    "available_memory command copy_start export free_space live local_agent progress server_version postgres_binaries",
    "scratch server_cache",
    "backup dispose journal migrate",
    "repository",
    "changes",
    "dump restore",
    "upgrade",
    "archiver",
    "lib",
]


def layer(layers: list[str], name: str) -> int:
    for index, names in enumerate(layers):
        if name in names.split():
            return index
    sys.exit(f"{name} has no layer: add it to chaos/compat/layers.py")


def code(files: Iterator[Path] | list[Path]) -> str:
    return re.sub(r"(?m)^\s*//.*", "", "".join(file.read_text() for file in files))


def short(package: str) -> str:
    return re.sub(r"^regent-?(?=.)", "", package)


def crate_faults() -> Iterator[str]:
    command = ["cargo", "metadata", "--no-deps", "--format-version=1"]
    for package in json.loads(subprocess.check_output(command, cwd=ROOT, timeout=300))["packages"]:
        name, home = short(package["name"]), Path(package["manifest_path"]).parent
        if home.relative_to(ROOT).parts[0] not in ("agent", "controller"):
            continue
        source = code(home.glob("src/**/*.rs"))
        for dependency in (each for each in package["dependencies"] if each["kind"] is None):
            used = short(dependency["name"])
            # Some are listed only to pin a version or a feature. The library of md-5 has another name.
            if f"{dependency['rename'] or dependency['name']}::".replace("-", "_") not in source and not used.startswith(
                ("openraft-", "k8s-openapi", "flate2", "md-5")
            ):
                yield f"{name} does not use {used}"
            if "path" in dependency and (layer(CRATES, used) >= layer(CRATES, name) or used not in CLIENTS.get(name, [used])):
                yield f"{name} must not depend on {used}"


def feature_faults() -> Iterator[str]:
    home = ROOT / "agent/dataops/src"
    for file in sorted(home.glob("**/*.rs")):
        name = file.relative_to(home).parts[0].removesuffix(".rs")
        for used in set(re.findall(r"\w+", " ".join(re.findall(r"\bcrate::(\w+|\{.*?\})", code([file]))))) - {name}:
            if layer(FEATURES, used) >= layer(FEATURES, name):
                yield f"{file.relative_to(ROOT)} must not import {used}"


if __name__ == "__main__":
    sys.exit("\n".join([*crate_faults(), *feature_faults()]) or None)
