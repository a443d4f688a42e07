"""Executes the `sh` blocks of a manual page on the machines that chaos/manual/run.sh boots.

A comment on the line before a block names its hosts. The host `local` is the checkout on this machine.

    <!-- run: db1 db2 -->    runs once on each host, in this order
    <!-- poll: db1 -->       repeats until it succeeds, where the page tells the reader to repeat it

A `text` block directly after it is the expected output. Its lines must appear in that order, and `…` matches any text.
"""

import os
import re
import subprocess
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path

from commands import Failed, Timeout, wait_for_success

DOCS = Path(__file__).resolve().parents[2] / "docs"
DEADLINE_SECONDS = 240
HEADING_OR_BLOCK = re.compile(
    r"^##+ (?:\d\. )?(?P<heading>[^\n]+)"
    r"|^<!-- (?P<mode>run|poll): (?P<hosts>[\w ]+) -->\n```sh\n(?P<script>.*?)^```\n(?:\n```text\n(?P<expected>.*?)^```)?",
    re.MULTILINE | re.DOTALL,
)


def init_pid(host: str) -> int:
    return int(Path(os.environ["REGENT_MACHINES"], "hosts", host, "pid").read_text())


def execute(host: str, script: str) -> subprocess.CompletedProcess[str]:
    command, env = ["timeout", str(DEADLINE_SECONDS), "bash", "-euo", "pipefail", "-c", script], None
    if host != "local":
        command = ["nsenter", "--target", str(init_pid(host)), "--all", "--root", "--wd", "env", "--chdir=/root", *command]
        env = {"PATH": "/usr/sbin:/usr/bin", "HOME": "/root"}
    return subprocess.run(
        command,
        env=env,
        cwd=DOCS.parent,
        stdin=subprocess.DEVNULL,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        encoding="utf-8",
    )


def matches(expected: str, output: str) -> bool:
    remaining = (" ".join(line.split()) for line in output.splitlines())
    patterns = (re.escape(" ".join(line.split())).replace("…", ".*") for line in expected.splitlines() if line)
    return all(any(re.fullmatch(pattern, line) for line in remaining) for pattern in patterns)


def run(host: str, script: str, expected: str = "", *, poll: bool = False) -> str:
    print(f"{host}# {script.splitlines()[0]}")

    def attempt() -> str:
        result = execute(host, script)
        if result.returncode != 0 or not matches(expected, result.stdout):
            raise Failed(f"{host}: exit {result.returncode}\n{script}\nexpected:\n{expected}\ngot:\n{result.stdout}")
        print(result.stdout)
        return result.stdout.strip()

    try:
        return wait_for_success("the documented output", attempt, DEADLINE_SECONDS if poll else 0)
    except Timeout as wrong:
        # A timeout would be rerun, and a wrong page must not be.
        raise AssertionError(str(wrong)) from None


@dataclass
class Block:
    heading: str
    hosts: list[str]
    script: str
    expected: str
    poll: bool
    executed: bool = False


class Page:
    def __init__(self, name: str) -> None:
        self.text = text = (DOCS / f"{name}.md").read_text(encoding="utf-8")
        self.blocks: list[Block] = []
        heading = ""
        for found in HEADING_OR_BLOCK.finditer(text):
            if found["heading"]:
                heading = found["heading"]
            else:
                hosts, expected = found["hosts"].split(), found["expected"] or ""
                self.blocks.append(Block(heading, hosts, found["script"], expected, poll=found["mode"] == "poll"))
        assert len(self.blocks) == len(re.findall("<!-- (?:run|poll)", text)), f"{name} has a marker without an sh block"

    def paste(self, *headings: str, values: Mapping[str, str] | None = None, hosts: Sequence[str] = ()) -> str:
        """Runs these sections and returns the last output.

        `values` replaces the examples that a reader must fill in, and `hosts` those of the markers.
        """
        output = ""
        for heading in headings:
            blocks = [block for block in self.blocks if block.heading == heading]
            assert blocks, f"no commands under {heading!r}"
            for block in blocks:
                script, expected = block.script, block.expected
                for example, value in (values or {}).items():
                    script, expected = script.replace(example, value), expected.replace(example, value)
                for host in hosts or block.hosts:
                    output = run(host, script, expected, poll=block.poll)
                block.executed = True
        return output

    def between(self, start: str, end: str) -> str:
        """The text of a block that only one engine runs, or that is not for the shell."""
        return self.text.split(start, 1)[1].split(end, 1)[0]

    def assert_all_executed(self, *except_headings: str) -> None:
        skipped = [block.heading for block in self.blocks if not block.executed and block.heading not in except_headings]
        assert not skipped, f"marked but never executed: {skipped}"
