"""Derives the commands and options of each binary from its clap attributes, including those that `--help` hides."""

import re
from collections.abc import Iterator

from contract import Contract
from library import Item, Libraries, part, text


def settings(item: Item) -> str:
    """The item's clap attributes, without texts that could be mistaken for a setting."""
    found = re.findall(r"#\[(?:arg|command|value|clap)\((.*?)\)\](?=#\[|$)", item.attributes, re.DOTALL)
    return re.sub(r'"(?:\\.|[^"\\])*"', lambda quoted: '""' if re.search(r"\s", quoted[0]) else quoted[0], ", ".join(found))


def has(item: Item, key: str) -> bool:
    return bool(re.search(rf"(?:^|,)\s*(?:{key})\s*(?:$|,|\(|=(?! false))", settings(item)))


def values(item: Item, key: str) -> list[str]:
    assigned = re.findall(rf"\b(?:{key}) = (&?\[.*?\]|\".*?\"|'.')", settings(item), re.DOTALL)
    return re.findall(r"[\"'](.*?)[\"']", " ".join(assigned))


def kebab(name: str) -> str:
    return re.sub(r"(?<=[a-z0-9])(?=[A-Z])|_", "-", name.removeprefix("r#").strip("_")).lower()


def names(variant: Item) -> list[str]:
    """The spellings of a subcommand or of a value."""
    return [*(values(variant, "name") or [kebab(variant.name)]), *values(variant, "(?:visible_)?alias(?:es)?")]


def spellings(field: Item) -> list[str]:
    long = values(field, "long") or [kebab(field.name)] * has(field, "long")
    short = values(field, "short") or [field.name[0]] * has(field, "short")
    long += values(field, "(?:visible_)?alias(?:es)?")
    short += values(field, "(?:visible_)?short_alias(?:es)?")
    return [*(f"--{name}" for name in long), *(f"-{name}" for name in short)]


def declared_type(field: Item) -> str:
    return part(field.node, "type") if field.node and field.kind == "field_declaration" else text(field.node)


def types(libraries: Libraries, field: Item) -> list[Item]:
    """The definition of a field's type, inside any `Option`, `Vec` or `Box`."""
    module = field
    while module.parent and module.kind not in ("mod_item", ""):
        module = module.parent
    path = declared_type(field).rpartition("<")[2].rstrip(">")
    return [item for item in libraries.resolve(module, path.split("::")) if item.kind in ("struct_item", "enum_item")]


def flattened(libraries: Libraries, owner: Item) -> Iterator[Item]:
    """The fields of a command and the variants of its subcommands."""
    for member in [*owner.fields, *owner.members("enum_variant")]:
        if member.kind == "enum_variant" and has(member, "flatten"):
            yield from flattened(libraries, member)
        elif member.kind != "enum_variant" and (member.name.isdigit() or has(member, "flatten|subcommand")):
            if not (found := types(libraries, member)):
                raise LookupError(f"cannot find the type {declared_type(member)} in {owner.name}: import it by name")
            yield from flattened(libraries, found[0])
        elif not has(member, "skip"):
            yield member


def facts(libraries: Libraries, field: Item, position: int) -> Iterator[str]:
    kind = declared_type(field)
    choices = [name for enum in types(libraries, field) for each in enum.members("enum_variant") for name in names(each)]
    is_optional = kind.startswith(("bool", "Option<", "Vec<")) or has(field, r"default_value\w*")
    for name in spellings(field) or [f"argument {position}"]:
        yield name if kind == "bool" else f"{name} VALUE"
        yield from (f"{name} [env: {variable}]" for variable in values(field, "env"))
        yield from (f"{name} {choice}" for choice in values(field, "value_parser") or choices * (not has(field, "value_parser")))
        if is_optional and not has(field, "required"):
            yield f"{name} being optional"


def describe(libraries: Libraries, words: str, command: Item, inherited: set[str]) -> Contract:
    members = list(flattened(libraries, command))
    own, inherited, position = set(inherited), set(inherited), 0
    for field in (member for member in members if member.kind != "enum_variant"):
        position += not spellings(field)
        found = set(facts(libraries, field, position))
        own |= found
        inherited |= found if has(field, "global") else set()
    contract = {words: own}
    for variant in (member for member in members if member.kind == "enum_variant"):
        for name in names(variant):
            contract |= describe(libraries, f"{words} {name}", variant, inherited)
    return contract


def parsers(owner: Item) -> Iterator[Item]:
    for child in owner.children:
        if re.search(r"derive\([^)]*\bParser\b", child.attributes):
            yield child
        elif child.kind in ("mod_item", ""):
            yield from parsers(child)


def read(libraries: Libraries) -> Contract:
    contract: Contract = {}
    for parser in parsers(libraries.root):
        # Like clap, this falls back to the package's name.
        [name] = values(parser, "name") or [kebab(libraries.crate(parser).name.removesuffix(" binary"))]
        contract |= describe(libraries, name, parser, set())
    return contract
