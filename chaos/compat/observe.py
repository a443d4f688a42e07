"""Derives contracts from what the binaries print: help, JSON replies and metrics."""

import json
import re
from collections.abc import Iterator
from pathlib import Path

from cli_help import OPTION, read_help, subcommands
from contract import Contract


def aliases(description: str) -> list[str]:
    return [name for names in re.findall(r"\[alias(?:es)?: (.*?)\]", description) for name in names.split(", ")]


def options(help_text: str) -> Iterator[str]:
    """Each spelling of each option, with its default, environment variable and values."""
    for short, long, rest in OPTION.findall(help_text):
        values = re.findall(r"(?m)^ +- ([\w-]+):", rest)
        values += [value for listed in re.findall(r"\[possible values: (.*?)\]", rest) for value in listed.split(", ")]
        details = [*values, *re.findall(r"\[(?:default|env): .*?\]", rest)]
        for name in filter(None, [short, long, *aliases(rest)]):
            yield f"{name} VALUE" if rest.startswith(" <") else name
            yield from (f"{name} {detail}" for detail in details)


def commands(binaries: Path, words: list[str]) -> Contract:
    text = read_help(binaries, words)
    contract = {" ".join(words): set(options(text))}
    for name, description in subcommands(text).items():
        for spelling in {name, *aliases(description)}:
            contract |= commands(binaries, [*words, spelling])
    return contract


def shape(value: object, path: str = "") -> Iterator[str]:
    """The path of each JSON field, and the type of each value that is not null."""
    if isinstance(value, dict):
        for key, field in value.items():
            # Member IDs and addresses differ between runs.
            name = f"{path}.{'N' if re.fullmatch('[0-9.:]+', key) else key}"
            yield name
            # Which phases a promotion has depends on its timing.
            yield from () if key == "phases_ms" else shape(field, name)
    elif isinstance(value, list):
        for item in value:
            yield from shape(item, f"{path}[]")
    elif value is not None:
        yield f"{path}:{'bool' if isinstance(value, bool) else 'text' if isinstance(value, str) else 'number'}"


def body(text: str) -> set[str]:
    try:
        return set(shape(json.loads(text)))
    except json.JSONDecodeError:
        return set()


def metrics(exposition: str) -> Contract:
    """The type and the label names of each metric."""
    contract: Contract = {}
    for name, kind, samples in re.findall(r"(?m)^# TYPE (\w+) (\w+)\n((?:\w.*\n)*)", exposition):
        labels = (f"label {label}" for label in re.findall(r'[{,](\w+)="', samples))
        contract.setdefault(f"metric {name}", set()).update([kind], labels)
    return contract
