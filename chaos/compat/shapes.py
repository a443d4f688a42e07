"""Finds additions that break programs: those to a type that they build or match in full, or to a trait that they implement."""

import re
from collections.abc import Iterator

from library import Item, Libraries, part

TYPES = ("struct_item", "enum_item", "enum_variant", "trait_item")


def is_exhaustive(item: Item) -> bool:
    return "#[non_exhaustive]" not in item.attributes and all(field.is_public for field in item.fields)


def form(item: Item) -> str:
    """Tells apart `A`, `A()`, `A {}` and an enum."""
    body = item.node.child_by_field_name("body") if item.node else None
    return body.type if body else "unit"


def discriminants(enum: Item) -> dict[str, str]:
    """What `as` makes of each variant. An explicit value may be any expression, so it is kept as text."""
    found, base, offset = {}, "", 0
    for variant in enum.members("enum_variant"):
        if value := variant.node and part(variant.node, "value"):
            base, offset = ("", int(value)) if value.isdigit() else (f"{value} + ", 0)
        found[variant.name] = f"{base}{offset}"
        offset += 1
    return found


def moved_variants(path: str, old: Item, new: Item) -> Iterator[str]:
    """Casts and derived comparisons depend on the order, also in a non-exhaustive enum."""
    before, after = discriminants(old), discriminants(new)
    variants = new.members("enum_variant")
    if any(variant.fields for variant in variants):
        # Serde wants its catch-all variant last, and an enum with data has no casts.
        after = {each.name: after[each.name] for each in variants if "serde(other)" not in each.attributes}
    for name, value in before.items():
        if after.get(name, value) != value:
            # Later variants usually move with it.
            yield f"{path}::{name} has moved from {value} to {after[name]}: add variants at the end, or state its value"
            return


def supertraits(trait: Item) -> set[str]:
    return set(re.findall(r"\b[A-Z]\w*", part(trait.node, "bounds") if trait.node else ""))


def new_supertraits(old: Item, new: Item, current: Libraries) -> list[str]:
    released = supertraits(old)
    # A released supertrait may be an alias by now.
    renamed = {item.name for path, items in current.paths.items() if path.rpartition("::")[2] in released for item in items}
    return sorted(supertraits(new) - released - renamed)


def growth(path: str, old: Item, new: Item) -> Iterator[str]:
    if "#[non_exhaustive]" in new.attributes:
        yield f"{path} is now #[non_exhaustive]"
    elif not is_exhaustive(new):
        yield f"{path} is exhaustive, and has gained a private field"
    elif form(old) != form(new):
        yield f"{path} is exhaustive, and has gained or lost its list of fields"
    else:
        released = {child.name for child in [*old.fields, *old.members("enum_variant")]}
        for noun, children in (("field", new.fields), ("variant", new.members("enum_variant"))):
            added = (child.name for child in children if child.name not in released)
            yield from (f"{path} is exhaustive, and has gained the {noun} {name}" for name in added)


def breaks(released: Libraries, current: Libraries) -> Iterator[str]:
    # A type with several paths is reported under the first.
    compared = set()
    for path, items in released.paths.items():
        for old, new in ((old, new) for old in items for new in current.paths.get(path, [])):
            if old.kind not in TYPES or new.kind not in TYPES or (old, new) in compared:
                continue
            compared.add((old, new))
            if old.kind != new.kind:
                yield f"{path} is another kind of type"
            elif old.kind == "trait_item":
                yield from (f"{path} has the new supertrait {name}" for name in new_supertraits(old, new, current))
            else:
                yield from growth(path, old, new) if is_exhaustive(old) else ()
                yield from moved_variants(path, old, new)
