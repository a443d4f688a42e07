"""Generates the command reference from `--help`, and the configuration key tables from doc comments."""

import argparse
import difflib
import re
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import NamedTuple

import tree_sitter_rust
from cli_help import OPTION, read_help, subcommands
from tree_sitter import Language, Node, Parser

ROOT = Path(__file__).resolve().parents[2]
SOURCES = ("agent/node/src/config.rs", "agent/node/src/config/*.rs", "agent/core/src/settings.rs")
COMMAND_GROUP = re.compile(r"(?m)^( (?!Internal)\w.*:)\n((?:  .*\n)+)")
MARKERS = re.compile(r"(<!-- keys of (\w+):[^\n]*-->\n).*?(<!-- end of keys -->)", re.DOTALL)


class Key(NamedTuple):
    """A configuration key. `kind` is its Rust type without `Option` or `Vec`."""

    name: str
    kind: str
    is_list: bool
    description: str
    default: str


def names_only(group: re.Match[str]) -> str:
    """Each of these commands has a section, which begins with its description."""
    names = re.findall(r"(?m)^  (\S+)(?:.*( \[alias: \S+\]))?", group[2])
    return f"{group[1]} {', '.join(name + alias for name, alias in names)}\n"


def commands(
    binaries: Path, words: list[str], first_use: dict[str, str], inherited: frozenset[str] = frozenset()
) -> Iterator[str]:
    """Yields a section for a command and each subcommand, without the options that an earlier section explains."""
    output = re.sub(r" +\n", "\n", read_help(binaries, words))
    own = OPTION.sub(lambda option: "" if option["long"] in inherited else option[0], output)
    title = " ".join(words)
    uses = {option["long"]: first_use.setdefault(" ".join(option[0].split()), title) for option in OPTION.finditer(own)}
    repeated = {name: at for name, at in uses.items() if at != title}
    links = ", ".join(f"[`{name}`](#{at.replace(' ', '-')})" for name, at in repeated.items())
    own = OPTION.sub(lambda option: "" if option["long"] in repeated else option[0], own)
    own = re.sub(r"(?m)^  help  .*\n", "", own)
    if len(words) > 1:
        # The sections of the subcommands follow at once, and the title says as much as a usage without arguments.
        own = re.sub(rf"(?m)^Commands:\n(  .*\n)+|^Usage: {title}( \[OPTIONS\])?( .COMMAND.)?\n", "", own)
    else:
        own = COMMAND_GROUP.sub(names_only, own)
    own = re.sub(r"^\w+:\n+(?=\S|\Z)", "", own, flags=re.MULTILINE)
    own = re.sub(r"\n{3,}", "\n\n", own).replace("Options:\n\n", "Options:\n").strip()
    yield f"{'#' * max(2, len(words))} {title}\n\n```text\n{own}\n```\n" + (f"\nAlso takes {links}.\n" if links else "")
    internal = re.findall(r"(?m)^  ([a-z-]+)", output.partition("\n Internal")[2].partition("\n\n")[0])
    for name in (name for name in subcommands(output) if name not in internal):
        listed = inherited.union(option["long"] for option in OPTION.finditer(output))
        yield from commands(binaries, [*words, name], first_use, listed)


def command_page(binaries: Path, name: str) -> str:
    head = f"# {name} command reference\n\n<!-- Generated from --help by chaos/reference/generate.py. -->\n"
    return "\n".join([head, "Global options are listed once, in the first section.\n", *commands(binaries, [name], {})])


def text(node: Node | None) -> str:
    return node.text.decode() if node and node.text else ""


def preamble(node: Node) -> list[str]:
    """Returns the comments and attributes above a node."""
    above = node.prev_named_sibling
    return [*preamble(above), text(above)] if above and above.type in ("line_comment", "attribute_item") else []


def keys(node: Node, prefix: str) -> Iterator[Key]:
    """Yields the fields of a struct, or of all variants of an enum."""
    for child in node.named_children:
        if child.type != "field_declaration":
            yield from keys(child, prefix)
        elif "#[serde(skip)]" not in (above := preamble(child)):
            serde = dict(re.findall(r'(\w+) = "(\w+)"', " ".join(line for line in above if line.startswith("#[serde"))))
            name = prefix + serde.get("rename", text(child.child_by_field_name("name")))
            kind = text(child.child_by_field_name("type"))
            comment = " ".join(line[3:].strip() for line in above if line.startswith("///"))
            parts = re.fullmatch(r"(.+) (?:Default: |(?=Required))(.+)\.", comment.replace("|", r"\|"))
            if not parts:
                sys.exit(f"the key {name} needs a doc comment that ends with 'Default: VALUE.' or 'Required.'")
            alias = f" Older name: `{serde['alias']}`." if "alias" in serde else ""
            yield Key(name, re.findall(r"\w+", kind)[-1], kind.startswith("Vec<"), parts[1] + alias, parts[2])


def children(types: dict[str, Node], parent: Key) -> Iterator[Key]:
    if parent.kind in types:
        for key in keys(types[parent.kind], parent.name + ("[]." if parent.is_list else ".")):
            yield key
            yield from children(types, key)


def table(rows: list[Key]) -> str:
    lines = (f"| `{key.name}` | {key.default} | {key.description} |\n" for key in dict.fromkeys(rows))
    return "\n| Key | Default | Description |\n| --- | --- | --- |\n" + "".join(lines) + "\n"


def key_tables(root: str) -> str:
    """Returns a table of the top-level keys, then one for each section."""
    parser = Parser(Language(tree_sitter_rust.language()))
    files = (path for pattern in SOURCES for path in sorted(ROOT.glob(pattern)))
    items = (item for path in files for item in parser.parse(path.read_bytes()).root_node.named_children)
    types = {text(item.child_by_field_name("name")): item for item in items if item.type in ("struct_item", "enum_item")}
    top = list(keys(types[root], ""))
    return table(top) + "".join(f"### `{key.name}`\n{table(rows)}" for key in top if (rows := list(children(types, key))))


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("binaries", metavar="BINARY_DIR", type=Path, help="directory with regent and regentctl")
    parser.add_argument("--check", action="store_true", help="print the difference and fail instead of writing")
    args = parser.parse_args()
    configuration = ROOT / "docs/reference/configuration.md"
    pages = {configuration.with_stem(name): command_page(args.binaries.resolve(), name) for name in ("regent", "regentctl")}
    pages[configuration], count = MARKERS.subn(lambda at: at[1] + key_tables(at[2]) + at[3], configuration.read_text("utf-8"))
    if count != 2:
        sys.exit(f"{configuration} needs a pair of markers for Config and one for Settings")
    difference: list[str] = []
    for path, page in pages.items():
        if args.check:
            old = path.read_text("utf-8") if path.exists() else ""
            difference += difflib.unified_diff(old.splitlines(True), page.splitlines(True), str(path), "generated")
        else:
            path.write_text(page, "utf-8")
    if difference:
        print(f"{''.join(difference)}\nThe reference is out of date. Run `make reference`.")
    return 1 if difference else 0


if __name__ == "__main__":
    sys.exit(main())
