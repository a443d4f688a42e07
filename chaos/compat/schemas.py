"""Compares the JSON schemas of the charts' values and of the custom resources."""

import json
from collections.abc import Iterator
from pathlib import Path
from typing import Any

Schema = dict[str, Any]


def read(checkout: Path) -> dict[str, Schema]:
    schemas = {f"chart {file.parent.name}": json.loads(file.read_text()) for file in checkout.glob("charts/*/values.schema.json")}
    for file in checkout.glob("charts/*/files/kinds.json"):
        for document in filter(str.strip, file.read_text().split("\n---\n")):
            spec = json.loads(document)["spec"]
            schemas |= {f"{spec['names']['kind']}/{each['name']}": each["schema"]["openAPIV3Schema"] for each in spec["versions"]}
    return schemas


def as_list(value: object) -> list[object]:
    return value if isinstance(value, list) else [value]


def compare(path: str, old: Schema, new: Schema | None) -> Iterator[str]:
    """Yields each way in which `new` refuses or reinterprets a document that `old` accepted."""
    if not isinstance(new, dict):
        yield f"{path} is gone"
        return
    for key in ("type", "enum"):
        if key in new and any(value not in as_list(new[key]) for value in as_list(old.get(key))):
            yield f"{path} has a narrower {key}"
    for key, sign in (("minimum", 1), ("minLength", 1), ("minItems", 1), ("maximum", -1), ("maxLength", -1), ("maxItems", -1)):
        if key in new and (key not in old or sign * new[key] > sign * old[key]):
            yield f"{path} has a tighter {key}"
    if "default" in old and not extends(new.get("default"), old["default"]):
        yield f"{path} has another default"
    yield from (f"{path}.{name} is now required" for name in new.get("required", []) if name not in old.get("required", []))
    for key in ("properties", "definitions", "$defs"):
        for name, field in old.get(key, {}).items():
            yield from compare(f"{path}.{name}", field, new.get(key, {}).get(name))
    for key in ("items", "additionalProperties"):
        if isinstance(old.get(key), dict):
            yield from compare(f"{path}[]", old[key], new.get(key))


def extends(new: object, old: object) -> bool:
    if isinstance(new, dict) and isinstance(old, dict):
        return all(extends(new.get(key), value) for key, value in old.items())
    return new == old


def breaks(released: Path, current: Path) -> Iterator[str]:
    schemas = read(current)
    for name, schema in read(released).items():
        yield from compare(name, schema, schemas.get(name))
