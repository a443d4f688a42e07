"""A repository directory for millions of objects."""

from pathlib import Path

MAX_LINKS = 60_000


class Directory:
    def __init__(self, root: Path) -> None:
        self.root, self.settings = root, {"store": f"file://{root}"}
        self.requests: list[str] = []

    def add(self, objects: dict[str, bytes]) -> None:
        """Equal neighbours are hard links, which saves gigabytes."""
        original, previous = self.root, None
        for count, (name, content) in enumerate(objects.items()):
            if content is previous and count % MAX_LINKS:
                (self.root / name).hardlink_to(original)
            else:
                original, previous = self.root / name, content
                original.parent.mkdir(parents=True, exist_ok=True)
                original.write_bytes(content)
