"""Fails if the checkout lacks a library item, flag, setting, JSON field, metric, annotation or make target of the last release.

This reads source and schemas. The scenario `compat` checks the help, HTTP replies and metrics of running binaries.
Stored formats and mixed clusters are tested with the released binaries, by the scenarios `upgrade` and `data/released`.
"""

import re
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from pathlib import Path

import library
import schemas
from library import PARSER, part, with_attributes

RELEASED = "0207943d"
ROOT = Path(__file__).resolve().parents[2]
NAMES = re.compile(r'"(regent_[a-z_]+|REGENT[A-Z_]+|regent\.dev/[a-z-]+|/[a-z-]+(?="\s+(?:=>|\|)))')


def sources(checkout: Path) -> Iterator[str]:
    for file in (*checkout.glob("agent/**/src/**/*.rs"), *checkout.glob("controller/src/**/*.rs")):
        if "tests" not in str(file.relative_to(checkout)):
            yield file.read_text().split("#[cfg(test)]\nmod tests {")[0]


def records(checkout: Path) -> Iterator[tuple[str, set[str]]]:
    """The outside names in each type that serde or clap derives from. They identify a type that has moved."""
    for source in sources(checkout):
        for node, derives in with_attributes(PARSER.parse(source.encode()).root_node):
            body = node.child_by_field_name("body")
            if body and re.search(r"\b(Serialize|Deserialize|Parser|Args|Subcommand|ValueEnum)\b", derives):
                names = set(re.findall(r'rename_all = "[\w-]+"', derives))
                for member, attributes in with_attributes(body):
                    names |= outside_names(part(member, "name"), attributes)
                    inner = member.child_by_field_name("body")
                    for field, own in with_attributes(inner) if inner and inner.type == "field_declaration_list" else ():
                        names |= {f"{part(member, 'name')}.{name}" for name in outside_names(part(field, "name"), own)}
                yield part(node, "name"), names


def outside_names(name: str, attributes: str) -> set[str]:
    if not name or re.search(r"\b(flatten|skip)\b", attributes):
        return set()
    renamed = re.findall(r'\b(?:long|rename|name) = "([^"]+)"', attributes)
    spellings = {*(renamed or [name]), *re.findall(r'alias = "([^"]+)"', attributes)}
    # A variant that had its spelling from `rename_all` or from clap may now state it.
    return spellings | {re.sub("[_-]", "", each.title()) for each in spellings if name[0].isupper() and each.islower()}


def names(checkout: Path) -> set[str]:
    rules = subprocess.check_output(["make", "--print-data-base", "--dry-run", "help"], cwd=checkout, text=True, timeout=60)
    targets = re.findall(r"(?m)^([a-z][\w-]*):", rules)
    return {name for source in sources(checkout) for name in NAMES.findall(source)} | {f"make {target}" for target in targets}


def breaks(released: Path, current: Path) -> Iterator[str]:
    yield from schemas.breaks(released, current)
    yield from library.breaks(released, current)
    yield from (f"{name} is gone" for name in sorted(names(released) - names(current)))
    today = [fields for _, fields in records(current)]
    for name, fields in records(released):
        if missing := min((fields - other for other in today), key=len):
            yield f"{name} has lost {', '.join(sorted(missing))}"


def main() -> None:
    with tempfile.TemporaryDirectory() as released:
        archive = subprocess.run(["git", "archive", RELEASED], cwd=ROOT, check=True, stdout=subprocess.PIPE, timeout=300)
        subprocess.run(["tar", "--extract"], cwd=released, input=archive.stdout, check=True, timeout=300)
        if found := list(breaks(Path(released), ROOT)):
            sys.exit("\n".join([*found, f"Programs written against {RELEASED} would break. Keep the old names as aliases."]))


if __name__ == "__main__":
    main()
