"""Reads the `--help` of Regent's binaries."""

import re
import subprocess
from pathlib import Path

# One option in clap's short or long layout.
OPTION = re.compile(r"^(?:  (?P<short>-\w), | {6})(?P<long>--[\w-]+)(?P<rest>.*\n(?:\n* {8}.*\n)*)", re.MULTILINE)


def read_help(binaries: Path, words: list[str]) -> str:
    return subprocess.check_output([binaries / words[0], *words[1:], "--help"], env={}, encoding="utf-8", timeout=60)


def subcommands(help_text: str) -> dict[str, str]:
    """The description of each subcommand, by name."""
    listed = help_text.partition("\nCommands:\n")[2].partition("\n\n")[0]
    return {name: description for name, description in re.findall(r"(?m)^  (\S+)(.*)", listed) if name != "help"}
