"""A contract lists, for each command, request, metric or schema field, the facts that a user's program may rely on."""

import json
from collections.abc import Iterator
from pathlib import Path

Contract = dict[str, set[str]]


def breaks(released: Contract, current: Contract) -> Iterator[str]:
    """Additions are compatible, so only missing subjects and facts count."""
    for subject, facts in sorted(released.items()):
        if subject not in current:
            yield f"{subject} is gone"
        elif missing := facts - current[subject]:
            yield f"{subject} has lost: {', '.join(sorted(missing))}"


def common(first: Contract, second: Contract) -> Contract:
    return {subject: facts & second[subject] for subject, facts in first.items() if subject in second}


def load(file: Path) -> Contract:
    return {subject: set(facts) for subject, facts in json.loads(file.read_text()).items()}


def save(file: Path, contract: Contract) -> None:
    lines = [f"{json.dumps(subject)}: {json.dumps(sorted(facts))}" for subject, facts in sorted(contract.items())]
    file.write_text("{\n" + ",\n".join(lines) + "\n}\n")
