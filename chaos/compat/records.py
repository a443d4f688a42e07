"""Compares the names in JSON and YAML documents, which are those of the types that serde derives from."""

import re
from collections.abc import Iterator

from library import Item, Libraries

# The outside names of each type, by its module and its name.
Records = dict[tuple[str, str], set[str]]


def serde_types(owner: Item, module: str) -> Iterator[tuple[str, Item]]:
    for child in owner.children:
        if child.kind in ("struct_item", "enum_item") and re.search(r"\b(Serialize|Deserialize)\b", child.attributes):
            yield module, child
        elif child.kind in ("mod_item", ""):
            yield from serde_types(child, f"{module}{child.name}::")


def serde_settings(item: Item) -> str:
    return " ".join(re.findall(r"#\[serde\(.*?\)\]", item.attributes, re.DOTALL))


def spellings(member: Item) -> set[str]:
    settings = serde_settings(member)
    found = {*(re.findall(r'\brename = "([^"]+)"', settings) or [member.name]), *re.findall(r'alias = "([^"]+)"', settings)}
    # A variant that had its spelling from `rename_all` may now state it.
    return found | {re.sub("[_-]", "", each.title()) for each in found if member.name[0].isupper() and each.islower()}


def outside_names(libraries: Libraries, module: Item, owner: Item) -> Iterator[str]:
    yield from re.findall(r'\b(?:rename_all|tag) = "[\w-]+"', serde_settings(owner))
    for member in owner.members("field_declaration", "enum_variant"):
        if re.search(r"\bflatten\b", serde_settings(member)):
            for inner in libraries.resolve(module, [member.signature.rpartition("<")[2].rstrip(">")]):
                yield from outside_names(libraries, inner.parent or module, inner)
        elif not re.search(r"\bskip\b", serde_settings(member)):
            yield from spellings(member)
            yield from (f"{member.name}.{name}" for name in outside_names(libraries, module, member))


def read(libraries: Libraries) -> Records:
    found = serde_types(libraries.root, "")
    return {(module, item.name): set(outside_names(libraries, item.parent or item, item)) for module, item in found}


def breaks(released: Records, current: Records) -> Iterator[str]:
    # Unrelated types share field names. So another released type may stand in only for one whose name has disappeared.
    added = {key: fields for key, fields in current.items() if key not in released}
    for (module, name), fields in released.items():
        if (module, name) in current:
            candidates = [current[module, name], *added.values()]
        else:
            candidates = list((added if any(key[1] == name for key in added) else current).values())
        missing = min((fields - other for other in candidates), key=len, default=fields)
        yield from (f"{module}{name} has lost {field} in its serialized form" for field in sorted(missing))
