"""The released commits, with their source and binaries. releases.txt lists them, oldest first."""

import os
import subprocess
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
RELEASES = Path(__file__).with_name("releases.txt").read_text().split()
PREVIOUS = RELEASES[-1]


def since(commit: str) -> list[str]:
    """This release and all later ones."""
    return RELEASES[RELEASES.index(commit) :]


def recording(commit: str) -> Path:
    """The contract that the scenario `compat` recorded from a release. The two oldest have none."""
    return Path(__file__).with_name("released.json" if commit == "0207943d" else f"released-{commit}.json")


def extract(commit: str, directory: Path) -> Path:
    directory.mkdir(parents=True, exist_ok=True)
    archive = subprocess.check_output(["git", "archive", commit], cwd=ROOT, timeout=300)
    subprocess.run(["tar", "--extract"], cwd=directory, input=archive, check=True, timeout=300)
    return directory


def binaries(commit: str) -> Path:
    """The directory with a release's `regent` and `regentctl`. They are built unless the environment names one."""
    alias = {PREVIOUS: "REGENT_PREVIOUS", "2485ba03": "REGENT_RELEASED"}.get(commit, "")
    given = os.environ.get(f"REGENT_RELEASE_{commit}") or os.environ.get(alias)
    return Path(given or subprocess.check_output([ROOT / "chaos/programs.sh", commit], text=True, timeout=1800).strip())
