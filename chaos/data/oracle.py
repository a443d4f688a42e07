"""Says which objects a recovery target needs. It reads the intact repository with `age` and `zstd`, without Regent."""

import json
import re
import subprocess
from datetime import datetime
from fnmatch import filter as matching
from pathlib import Path
from typing import Any


def _amount(position: dict[str, Any]) -> int:
    """Orders the positions of a history that has lost no transaction."""
    if "postgres" in position:
        return int(position["postgres"]["lsn"])
    if "mariadb" in position:
        return max(map(int, re.findall(r"\d+-\d+-(\d+)", position["mariadb"])), default=0)
    return sum(int(last or first) - int(first) + 1 for first, last in re.findall(r":(\d+)(?:-(\d+))?", position["mysql"]))


class Oracle:
    def __init__(self, objects: dict[str, bytes], key: Path) -> None:
        """`objects` are those of one backup history, by their names in it."""
        self.objects, self.key = objects, key
        self.bases = {
            name.split("/")[1]: json.loads(objects[name]) for name in sorted(matching(objects, "base2/*/manifest.json"))
        }
        self.pieces = {name: json.loads(objects[name].partition(b"\n")[0]) for name in sorted(matching(objects, "log/*"))}
        self.hash_parts = {name for base in self.bases for name in self._hash_parts(base)}

    def _hash_parts(self, base: str) -> list[str]:
        content = self.objects[f"base2/{base}/part/{self.bases[base]['parts'] - 1:08}"]
        for command in (["age", "-d", "-i", str(self.key)], ["zstd", "-d"]):
            content = subprocess.run(command, input=content, capture_output=True, check=True, timeout=60).stdout
        return [f"base2/{base}/part/{number:08}" for number in json.loads(content)["hash_parts"]]

    def of_base(self, base: str | None) -> set[str]:
        if base is None:
            return set()
        parts = set(matching(self.objects, f"base2/{base}/part/*")) - self.hash_parts
        return {f"base2/{base}/manifest.json"} | parts | self.of_base(self.bases[base].get("parent"))

    def of_log(self, base: str, target: datetime | None) -> set[str]:
        """From the first piece that the backup lacks, to the one that shows that nothing else preceded the target."""
        needed = set()
        for name, piece in self.pieces.items():
            has_bytes = any(extent["bytes"] for extent in piece["extents"])
            if has_bytes and _amount(piece["reaches"]) > _amount(self.bases[base]["position"]):
                needed.add(name)
            if target and datetime.fromisoformat(piece["complete"]) >= target:
                break
        return needed

    def starts(self, target: datetime | None, damaged: str = "") -> list[str]:
        """The backups from which the target is reachable without the `damaged` object, oldest first. `None` is the latest."""
        early = [base for base, manifest in self.bases.items() if not target or datetime.fromisoformat(manifest["at"]) <= target]
        return [base for base in early if damaged not in self.of_base(base) | self.of_log(base, target)]
