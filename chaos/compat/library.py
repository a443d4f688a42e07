"""Reads the public items of Rust libraries from their source, and compares two versions.

Nothing is compiled, so a released commit is checked in seconds. Of macros, only `impl_<trait>!(Type)`, `#[released_as]` and
those that declare an enum from a list of variants are understood.
"""

import os
import re
import tomllib
from collections.abc import Iterator
from dataclasses import dataclass, field
from pathlib import Path

import tree_sitter_rust
from tree_sitter import Language, Node, Parser

PARSER = Parser(Language(tree_sitter_rust.language()))
FUNCTIONS = ("function_item", "function_signature_item")
# `$(…)+` in a macro, with at most one level of parentheses inside.
REPETITION = r"\$\((?:[^()]|\([^()]*\))*\),?[+*]"


@dataclass(eq=False)
class Item:
    """A module, type, trait, function, constant, field or variant."""

    name: str
    parent: "Item | None" = None
    signature: str = ""
    is_public: bool = True
    # A trait's method, type or constant without a default. Adding one breaks every outside implementation.
    is_required: bool = False
    # The path that a `use` declaration imports.
    target: list[str] | None = None
    children: list["Item"] = field(default_factory=list)
    # The declaration. Crates, imports and derived traits have none.
    node: Node | None = None
    attributes: str = ""

    @property
    def kind(self) -> str:
        return self.node.type if self.node else ""

    @property
    def fields(self) -> list["Item"]:
        return [child for child in self.children if child.kind == "field_declaration" or child.name.isdigit()]

    def members(self, *kinds: str) -> list["Item"]:
        return [child for child in self.children if child.kind in kinds]

    def add(self, child: "Item") -> "Item":
        child.parent = self
        self.children.append(child)
        return child


def text(node: Node | None) -> str:
    return node.text.decode() if node and node.text else ""


def part(node: Node, name: str) -> str:
    return text(node.child_by_field_name(name))


def unqualified(code: str) -> str:
    return re.sub(r"\s*([^\w\s])\s*", r"\1", re.sub(r"\b[a-z_0-9]+::", "", code)).replace(",)", ")")


def signature(node: Node) -> str:
    if parameters := node.child_by_field_name("parameters"):
        types = [part(each, "type") or text(each).removeprefix("mut ") for each in parameters.named_children]
        is_async = any(each.type == "function_modifiers" and "async" in text(each) for each in node.children)
        return unqualified(f"{'async ' * is_async}fn({','.join(types)}){part(node, 'return_type')}")
    return unqualified(part(node, "type"))


def is_required(node: Node) -> bool:
    return node.type in ("function_signature_item", "associated_type") or (node.type == "const_item" and not part(node, "value"))


def tuple_fields(body: Node) -> Iterator[tuple[bool, Node]]:
    """Each field's type, and whether it is declared `pub`."""
    for node in body.children_by_field_name("type"):
        yield text(node.prev_named_sibling) == "pub", node


def expand_enum(definition: Node, call: Node) -> Node:
    """Expands a macro that declares an enum. Each name in the call is a variant, and other repetitions stay empty."""
    variants = ",".join(text(each) for each in call.named_children[-1].named_children if each.type == "identifier")
    template = part(definition.named_children[-1], "right")[1:-1]
    code = re.sub(rf"(enum \w+ \{{\s*){REPETITION}", rf"\g<1>{variants}", template)
    return PARSER.parse(re.sub(REPETITION, "", code).encode()).root_node


def imports(node: Node, prefix: list[str]) -> Iterator[tuple[str, list[str]]]:
    if names := node.child_by_field_name("list"):
        for each in names.named_children:
            yield from imports(each, prefix + part(node, "path").split("::"))
    else:
        path = prefix + (part(node, "path") if node.type == "use_as_clause" else text(node)).split("::")
        path = path[:-1] if path[-1] == "self" else path
        yield part(node, "alias") or path[-1], path


def with_attributes(body: Node) -> Iterator[tuple[Node, str]]:
    attributes = ""
    for node in body.named_children:
        if node.type == "attribute_item":
            attributes += text(node)
        elif not node.type.endswith("comment"):
            if "cfg(test)" not in attributes:
                yield node, attributes
            attributes = ""


def source_files(checkout: Path, tops: list[str], suffix: str) -> Iterator[Path]:
    for top in tops:
        for directory, subdirectories, files in os.walk(checkout / top):
            # Some npm packages bring crates of their own. Cargo tags its build directories.
            subdirectories[:] = sorted({*subdirectories} - {"node_modules"}) if "CACHEDIR.TAG" not in files else []
            yield from (Path(directory, name) for name in sorted(files) if name.endswith(suffix))


class Libraries:
    """The crates under `agent` and `controller` of one checkout. Binaries are private children of `root`."""

    def __init__(self, checkout: Path) -> None:
        self.root = Item("")
        self.impls: list[tuple[Item, Node]] = []
        # The crate that each source file belongs to. Files with only unit tests are not read.
        self.files: dict[Path, Item] = {}
        for manifest in source_files(checkout, ["agent", "controller"], "Cargo.toml"):
            name, home = tomllib.loads(manifest.read_text())["package"]["name"], manifest.parent / "src"
            for source in [*home.glob("lib.rs"), *home.glob("main.rs"), *home.glob("bin/*.rs"), *home.glob("bin/*/main.rs")]:
                is_library = source == home / "lib.rs"
                crate = Item(name.replace("-", "_") if is_library else f"{name} binary", is_public=is_library)
                self.read_file(self.root.add(crate), source, source.parent)
        for module, node in self.impls:
            for owner in self.resolve(module, part(node, "type").split("<")[0].split("::")):
                if trait := part(node, "trait"):
                    owner.add(Item("impl", signature=unqualified(trait), node=node))
                elif body := node.child_by_field_name("body"):
                    self.read(owner, body, checkout)
        self.add_blanket_impls()
        self.paths: dict[str, list[Item]] = {}
        for path, item in self.public(self.root):
            self.paths.setdefault(path, []).append(item)

    def crate(self, item: Item) -> Item:
        return self.crate(item.parent) if item.parent and item.parent is not self.root else item

    def add_blanket_impls(self) -> None:
        """`impl<T: Bound> Trait for T` gives `Trait` to each type that implements `Bound`."""
        for _, node in self.impls:
            if bound := re.match(rf"<{re.escape(part(node, 'type'))}: (\w+)", part(node, "type_parameters")):
                for _, item in list(self.public(self.root)):
                    if item.parent and (item.name, item.signature) == ("impl", bound[1]):
                        item.parent.add(Item("impl", signature=part(node, "trait")))

    def read_file(self, module: Item, file: Path, directory: Path) -> None:
        self.files[file] = self.crate(module)
        self.read(module, PARSER.parse(file.read_bytes()).root_node, directory)

    def read(self, owner: Item, body: Node, directory: Path) -> None:
        inherits = body.parent is not None and body.parent.type in ("trait_item", "enum_item", "enum_variant")
        for node, attributes in with_attributes(body):
            is_public = inherits or text(node).startswith("pub ")
            if node.type == "impl_item":
                self.impls.append((owner, node))
            elif call := re.fullmatch(r"impl_(\w+)!\((\w+)\);", text(node)):
                self.read(owner, PARSER.parse(f"impl {call[1].title()} for crate::{call[2]} {{}}".encode()).root_node, directory)
            elif argument := node.child_by_field_name("argument"):
                for name, path in imports(argument, []):
                    owner.add(Item(name, is_public=is_public, target=path))
            elif node.type == "macro_invocation":
                for macro in owner.members("macro_definition"):
                    if macro.node and macro.name == part(node, "macro") and " enum " in text(macro.node):
                        self.read(owner, expand_enum(macro.node, node), directory)
            elif name := part(node, "name"):
                item = Item(name, None, signature(node), is_public, is_required(node), node=node, attributes=attributes)
                self.define(owner, item, node, directory)

    def define(self, owner: Item, item: Item, node: Node, directory: Path) -> None:
        owner.add(item)
        for released in re.findall(r"released_as\((\w+)\)", item.attributes):
            item.is_required = False
            owner.add(Item(released, signature=item.signature))
        for trait in re.findall(r"[A-Z]\w+", " ".join(re.findall(r"derive\((.*?)\)", item.attributes, re.DOTALL))):
            item.add(Item("impl", signature=trait))
        body, directory = node.child_by_field_name("body"), directory / item.name
        if body and body.type == "ordered_field_declaration_list":
            for index, (is_public, each) in enumerate(tuple_fields(body)):
                item.add(Item(str(index), None, unqualified(text(each)), is_public or node.type == "enum_variant", node=each))
        elif body and node.type not in FUNCTIONS:
            self.read(item, body, directory)
        elif node.type == "mod_item":
            file = directory.with_suffix(".rs")
            self.read_file(item, file if file.exists() else directory / "mod.rs", directory)

    def resolve(self, module: Item, path: list[str], skip: Item | None = None) -> list[Item]:
        """The definitions that `path` names in `module`. A function and a module may share a name."""
        found = [module]
        for index, name in enumerate(path):
            if name == "crate":
                found = [self.crate(module)]
            elif name == "super":
                found = [each.parent for each in found if each.parent]
            elif name != "self":
                named = [child for each in found for child in each.children if child.name == name and child is not skip]
                if index < len(path) - 1:
                    named = [each for each in named if each.children] or named
                named = named or [crate for crate in self.root.children if index == 0 and crate.name == name]
                named = named or [child for each in found for child in self.reexported(each, name)]
                found = [item for child in named for item in self.definitions(child)]
        return found

    def reexported(self, module: Item, name: str) -> Iterator[Item]:
        """The items of this name that `module` gets through `pub use …::*`."""
        for glob in module.children:
            if glob.name == "*" and glob.is_public and glob.target and name not in glob.target:
                for source in self.resolve(module, glob.target[:-1]):
                    yield from [child for child in source.children if child.name == name] or self.reexported(source, name)

    def definitions(self, item: Item) -> list[Item]:
        return (self.resolve(item.parent, item.target, item) if item.target and item.parent else []) or [item]

    def public(self, owner: Item, prefix: str = "") -> Iterator[tuple[str, Item]]:
        """Every path by which a user reaches an item."""
        for child in filter(lambda child: child.is_public, owner.children):
            if child.name == "*" and child.target:
                for module in self.resolve(owner, child.target[:-1]):
                    yield from self.public(module, prefix)
                continue
            for item in filter(lambda item: item.is_public, self.definitions(child)):
                yield prefix + child.name, item
                yield from self.public(item, f"{prefix}{child.name}::")


def breaks(released: Libraries, current: Libraries) -> Iterator[str]:
    before = [(path, item) for path, items in released.paths.items() for item in items]
    # A type that is re-exported under its released name may have another name in today's signatures.
    names: dict[str, set[str]] = {}
    for path, item in before:
        names.setdefault(item.name, {item.name}).update(each.name for each in current.paths.get(path, []))
    for path, item in before:
        pattern = re.sub(r"[A-Z]\w*", lambda word: f"({'|'.join(names.get(word[0], {word[0]}))})", re.escape(item.signature))
        if not any(re.fullmatch(pattern, each.signature) for each in current.paths.get(path, [])):
            yield f"{path} {item.signature} is gone or has another type"
    required = {path for path, item in before if item.is_required}
    for path, items in current.paths.items():
        if any(item.is_required for item in items) and path not in required and path.rpartition("::")[0] in released.paths:
            yield f"{path} is a new required item of its trait"
