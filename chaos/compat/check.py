"""Fails if the checkout breaks a library item, command, flag, setting, JSON field, route, metric, annotation or make target of
any release, or has a new public item that no other crate uses.

This reads source and schemas. The scenario `compat` checks the help, HTTP replies and metrics of running binaries.
Stored formats and mixed clusters are tested with the released binaries, by the scenarios `upgrade` and `data/released`.
"""

import re
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from pathlib import Path

import command_line
import contract
import library
import records
import schemas
import shapes
import users
from releases import RELEASES, ROOT, extract

KNOWN = "chaos/compat/semver-known.txt"
NAMES = re.compile(r'"(regent_[a-z0-9_]+|REGENT[A-Z0-9_]+|regent\.dev/[\w-]+|/[a-z][\w/-]*(?="\s+(?:=>|\|)))')
ROUTES = re.compile(r'"(/(?!proc/)[a-z][\w/-]*)"')


class Interfaces:
    """Everything that is compared, read once from one checkout."""

    def __init__(self, checkout: Path) -> None:
        self.checkout = checkout
        self.libraries = library.Libraries(checkout)
        self.commands = command_line.read(self.libraries)
        self.records = records.read(self.libraries)
        self.names = {*source_names(self.libraries), *make_targets(checkout)}


def source_names(libraries: library.Libraries) -> Iterator[str]:
    for file, crate in libraries.files.items():
        source = re.sub(r"(?m)^\s*//.*", "", re.split(r"#\[cfg\(test\)\]\n(?:#.*\n)*mod \w+ \{", file.read_text())[0])
        # A client that still asks for a metric or a route does not keep it alive.
        yield from (name for name in NAMES.findall(source) if crate.name != "regent_ctl" or not name.startswith("regent_"))
        yield from (f"the agent's route {route}" for route in ROUTES.findall(source) if crate.name == "regent_api")


def make_targets(checkout: Path) -> Iterator[str]:
    rules = subprocess.check_output(["make", "--print-data-base", "--dry-run", "help"], cwd=checkout, text=True, timeout=60)
    for entry in rules.split("\n\n"):
        # A name that is left only in `.PHONY` has neither prerequisites nor a recipe.
        for target, prerequisites in re.findall(r"(?m)^([a-z][\w.-]*):(.*)", entry):
            if prerequisites.strip() or "\n\t" in entry:
                yield f"make {target}"


def breaks(released: Interfaces, current: Interfaces) -> Iterator[str]:
    yield from schemas.breaks(released.checkout, current.checkout)
    yield from library.breaks(released.libraries, current.libraries)
    yield from shapes.breaks(released.libraries, current.libraries)
    yield from contract.breaks(released.commands, current.commands)
    yield from records.breaks(released.records, current.records)
    yield from (f"{name} is gone" for name in sorted(released.names - current.names))


def new_exceptions(released: Path, current: Path) -> list[str]:
    before, after = ((checkout / KNOWN).read_text().splitlines() for checkout in (released, current))
    return [f"{KNOWN} must not grow: {line}" for line in after if line not in before]


def faults(releases: dict[str, Interfaces], current: Interfaces) -> Iterator[str]:
    """`releases` has the oldest first."""
    previous = list(releases.values())[-1]
    reported: set[str] = set()
    for commit, released in reversed(releases.items()):
        found = set(breaks(released, current)) - reported
        # Undoing a break that was released would break the previous release. That one is compared without exceptions.
        if found and released is not previous:
            found -= set(breaks(released, previous))
        yield from (f"{line} (breaks {commit})" for line in sorted(found))
        reported |= found
    yield from new_exceptions(previous.checkout, current.checkout)
    yield from users.unused(current.checkout, previous.libraries, current.libraries)


def main() -> None:
    with tempfile.TemporaryDirectory() as directory:
        releases = {commit: Interfaces(extract(commit, Path(directory, commit))) for commit in RELEASES}
        if found := list(faults(releases, Interfaces(ROOT))):
            sys.exit("\n".join([*found, 'See "Keep released interfaces" in CONTRIBUTING.md.']))


if __name__ == "__main__":
    main()
