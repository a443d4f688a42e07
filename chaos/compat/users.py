"""Finds new public items that no other crate uses. Once released, each would have to stay for good.

Without a compiler, a method counts as used if another crate calls any method of that name.
"""

import re
from collections.abc import Iterator
from dataclasses import dataclass, field
from itertools import pairwise
from pathlib import Path

from library import PARSER, Item, Libraries, imports, part, source_files, text

TYPES = ("struct_item", "enum_item", "union_item", "trait_item", "type_item")
# Fields, variants and a trait's items go with their owner.
CHECKED = (*TYPES, "mod_item", "function_item", "const_item", "static_item")
# Comments and literals. A string that holds only a path stays, because serde's attributes name functions that way.
PROSE = re.compile(r"""//[^\n]*|/\*.*?\*/|\bb?r(#*)".*?"\1|("\w+(?:::\w+)+")|"(?:\\.|[^"\\])*"|'(?:\\.|[^'\\])'""", re.DOTALL)


@dataclass
class Mentions:
    """What the code of one crate names."""

    words: set[str] = field(default_factory=set)
    methods: set[str] = field(default_factory=set)
    # Each `parent::name` of a path or an import.
    pairs: set[tuple[str, str]] = field(default_factory=set)

    def read(self, file: Path) -> None:
        code = re.sub(r"::<[^;(]*?>(?=::)", "", PROSE.sub(r"\2 ", file.read_text()))
        self.words.update(re.findall(r"\w+", code))
        self.methods.update(re.findall(r"(?:\.|::)(\w+)\s*(?:\(|::<)", code))
        aliases = {}
        for node in PARSER.parse("".join(re.findall(r"\buse\s[^;]+;", code)).encode()).root_node.named_children:
            for name, path in imports(node.child_by_field_name("argument") or node, []):
                aliases[name] = path[-1] if path else name
                self.pairs.update(pairwise(path))
        self.pairs.update((aliases.get(parent, parent), name) for parent, name in re.findall(r"\b(\w+)::(?=(\w+))", code))

    def names(self, path: str, item: Item) -> bool:
        segments = path.split("::")
        parent, name = ["", *segments][-2:]
        if item.node and name in self.methods and re.search(r"\bself\b", part(item.node, "parameters")):
            return True
        return segments[0] in self.words and name in self.words and not self.pairs.isdisjoint({(parent, name), (parent, "*")})


def mentions(checkout: Path, libraries: Libraries) -> dict[Item | Path, Mentions]:
    """By crate. A package's binaries and integration tests are other crates than its library."""
    crates: dict[Item | Path, Mentions] = {}
    owners = {file.parent: crate for file, crate in libraries.files.items() if file.name == "lib.rs"}
    for file in source_files(checkout, ["agent", "controller", "chaos", "benches"], ".rs"):
        # What lies in a library's `src` and was not read holds its unit tests.
        crate = libraries.files.get(file) or next((owners[each] for each in file.parents if each in owners), None)
        package = next((each for each in file.parents if (each / "Cargo.toml").exists()), checkout)
        crates.setdefault(crate or package, Mentions()).read(file)
    return crates


def interface(item: Item) -> set[str]:
    """The names in an item's declaration, without a function's body."""
    if not item.node or item.kind == "mod_item":
        return set(re.findall(r"\w+", item.signature))
    if item.kind == "impl_item":
        return set(re.findall(r"\w+", " ".join(re.findall(r"\btype \w+ = (.*);", text(item.node)))))
    hidden = item.node.child_by_field_name("value" if item.kind in ("const_item", "static_item") else "body")
    return set(re.findall(r"\w+", text(item.node).removesuffix(";").removesuffix(text(hidden))))


def is_checked(item: Item) -> bool:
    return item.kind in CHECKED and item.parent is not None and item.parent.kind != "trait_item"


def owner(item: Item) -> Item:
    """The type or trait that a field, a variant or an implementation belongs to. Other items stand for themselves."""
    return item if is_checked(item) or not item.parent else owner(item.parent)


def implied(unneeded: set[Item], added: list[Item], paths: dict[Item, list[str]]) -> set[Item]:
    """A caller may hold a value without ever naming its type, which must be public all the same. So must its module."""
    named = {word for item in added if owner(item) not in unneeded for word in interface(item)}
    modules = {path.rpartition("::")[0] for item in paths if item not in unneeded for path in paths[item]}
    types = {item for item in unneeded if item.kind in TYPES and item.name in named}
    return types | {item for item in unneeded if item.kind == "mod_item" and not modules.isdisjoint(paths[item])}


def identity(path: str, item: Item) -> str:
    """All trait implementations of a type have the same path."""
    return f"{path} {item.signature}" if item.name == "impl" else path


def unused(checkout: Path, released: Libraries, current: Libraries) -> Iterator[str]:
    paths: dict[Item, list[str]] = {}
    for path, items in current.paths.items():
        for item in items:
            paths.setdefault(item, []).append(path)
    before = {identity(path, item) for path, items in released.paths.items() for item in items}
    added = [item for item in paths if before.isdisjoint(identity(path, item) for path in paths[item])]
    unneeded = set(filter(is_checked, added))
    for crate, found in mentions(checkout, current).items() if unneeded else ():
        foreign = [item for item in unneeded if current.crate(item) is not crate]
        unneeded -= {item for item in foreign if any(found.names(path, item) for path in paths[item])}
    while needed := implied(unneeded, added, paths):
        unneeded -= needed
    for path in sorted(min(paths[item], key=len) for item in unneeded):
        yield f"{path} is new and public, but no other crate uses it: make it pub(crate)"
