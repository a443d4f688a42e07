"""Options and output of demos and benchmarks."""

import json
import os
from collections.abc import Mapping, Sequence
from pathlib import Path

from machine import ENGINE, VERSION


def positive(variable: str, default: int) -> int:
    text = os.environ.get(variable) or str(default)
    if not text.isdecimal() or int(text) == 0:
        raise ValueError(f"{variable} must be a positive integer, not {text!r}")
    return int(text)


def print_table(rows: Sequence[Mapping[str, object]]) -> None:
    lines = [[name.replace("_", " ") for name in rows[0]]]
    lines += [["-" if cell is None else str(cell) for cell in row.values()] for row in rows]
    widths = [max(map(len, column)) for column in zip(*lines, strict=True)]
    print()
    for first, *others in lines:
        print(first.ljust(widths[0]), *map(str.rjust, others, widths[1:]), sep="  ")


def write_report(**figures: object) -> None:
    if file := os.environ.get("REPORT"):
        report = {"engine": ENGINE, "version": VERSION, "cpus": len(os.sched_getaffinity(0)), **figures}
        Path(file).write_text(json.dumps(report, indent=2) + "\n")
