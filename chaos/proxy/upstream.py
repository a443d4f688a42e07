"""Drivers and their test suites, downloaded once into the cache."""

import hashlib
import os
import sys
import tempfile
from collections.abc import Callable
from pathlib import Path

from commands import CHAOS, run

_HOME = Path(os.environ.get("XDG_CACHE_HOME", Path.home() / ".cache"))
CACHE = Path(os.environ.get("REGENT_CACHE", _HOME / "regent")) / "drivers"


def _cached(name: str, build: Callable[[Path], object]) -> Path:
    if not (CACHE / name).exists():
        CACHE.mkdir(parents=True, exist_ok=True)
        with tempfile.TemporaryDirectory(dir=CACHE) as scratch:
            build(Path(scratch) / name)
            (Path(scratch) / name).rename(CACHE / name)
    return CACHE / name


def python_packages(pins: str) -> Path:
    """A directory for `PYTHONPATH`."""
    pip = [sys.executable, "-m", "pip", "install", "--quiet", "--no-deps", *pins.split()]
    name = hashlib.sha256(f"{sys.version} {pins}".encode()).hexdigest()[:12]
    return _cached(name, lambda target: run(CHAOS / "retry.sh", *pip, "--target", target))


def debian_source(package: str, version: str) -> Path:
    """The upstream source in Debian 13, without Debian's patches. The archives on PyPI lack the tests."""

    def download(target: Path) -> None:
        home = target.parent
        sites = ("apt-get", "indextargets", "--format=$(SITE)", "Created-By: Packages", "Origin: Debian", "Label: Debian")
        mirror = os.environ.get("REGENT_DEBIAN_MIRROR") or run(*sites, quiet=True).split()[0]
        keyring = "/usr/share/keyrings/debian-archive-keyring.gpg"
        (home / "sources.list").write_text(f"deb-src [signed-by={keyring}] {mirror} trixie main\n")
        (home / "lists").mkdir()
        paths = {"Etc::SourceList": home / "sources.list", "Etc::SourceParts": "-", "State::Lists": home / "lists", "Cache": home}
        apt = ["env", f"--chdir={home}", f"{CHAOS}/retry.sh", "apt-get", *(f"-oDir::{k}={v}" for k, v in paths.items())]
        run(*apt, "update")
        run(*apt, "source", "--download-only", "--tar-only", package)
        target.mkdir()
        run("tar", "-xf", home / f"{package}_{version}.orig.tar.xz", "--strip-components=1", "-C", target)

    return _cached(f"{package}-{version}", download)
