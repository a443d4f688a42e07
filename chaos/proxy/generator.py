"""Builds sessions from topics. A topic makes some state, and then observes it. `$me` stands for the session's number."""

from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from random import Random


@dataclass
class Prepare:
    """In the wire protocol, not in SQL."""

    name: str
    sql: str


@dataclass
class Execute:
    name: str
    values: Sequence[str] = ()


Step = str | Prepare | Execute


@dataclass
class Part:
    make: Sequence[Step]
    observe: Sequence[Step]
    options: dict[str, str] = field(default_factory=dict)


Topic = Callable[[Random], Part]
# What ordinary applications do. These sessions must move.
PLAIN: list[Topic] = []
# These may be closed instead.
HARD: list[Topic] = []


@dataclass
class Script:
    topic: Topic
    steps: list[Step]
    switchover_at: int
    options: dict[str, str]


def plain(topic: Topic) -> None:
    PLAIN.append(topic)


def hard(topic: Topic) -> None:
    HARD.append(topic)


def pick(random: Random, choices: str) -> str:
    """One of the alternatives, which are separated by line ends or by ` | `."""
    return random.choice([choice.strip() for choice in choices.strip().replace("\n", " | ").split(" | ")])


def generate(random: Random, topic: Topic) -> Script:
    """Surrounds the topic with plain ones. Most switchovers fall where it has just made its state."""
    own, others = topic(random), [other(random) for other in random.sample(PLAIN, random.randint(0, 3)) if other is not topic]
    before = [step for part in (*others, own) for step in part.make]
    steps = before + [step for part in (own, *others) for step in part.observe]

    def is_between_transactions(at: int) -> bool:
        return steps[:at].count("BEGIN") == steps[:at].count("COMMIT") + steps[:at].count("ROLLBACK")

    points = [at for at in range(len(steps) + 1) if topic in HARD or is_between_transactions(at)]
    return Script(topic, steps, len(before) if random.random() < 0.7 else random.choice(points), own.options)
