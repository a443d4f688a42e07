"""Fails if production code decides by Regent's own wording, or reads reason codes from text outside the listed files."""

import re
import sys
from collections.abc import Iterator
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
# The only files that may read a reason code from text, and where that text comes from.
ARRIVALS = {
    "agent/core/src/reason.rs": "defines the format",
    "agent/core/src/reasons.rs": "reports, views and Raft entries",
    "agent/core/src/replies.rs": "an error that leaves through the API",
    "agent/core/src/coordinator/replacement.rs": "a primary's notice",
    "agent/core/src/coordinator/triggers.rs": "a primary's notice",
    "agent/core/src/member/health.rs": "a probe's result",
    "agent/core/src/member/process.rs": "the server's exit",
    "agent/core/src/member/server.rs": "the server's status",
    "agent/api/src/audience.rs": "a message that leaves without its words",
    "agent/archive/src/damage.rs": "the repository's damage records",
    "agent/archive/src/history/known_damage.rs": "the repository's errors",
    "agent/ctl/src/doctor/checks.rs": "an agent's messages",
    "agent/ctl/src/failure.rs": "an agent's refusal",
    "agent/dataops/src/archiver/host_monitor.rs": "another archiver's report",
    "agent/dataops/src/archiver/inventory.rs": "the repository's summary",
    "agent/dataops/src/archiver/replica.rs": "the report of the primary's archiver",
    "agent/dataops/src/restore/drill.rs": "a restore's error",
    "agent/dataops/src/restore/plan.rs": "the repository's drill record",
    "agent/journal/src/alerts.rs": "the archiver's report",
    "agent/runtime/src/security/passwords.rs": "the server's status",
    "agent/src/failure.rs": "an error that ends the process",
    "controller/src/cluster/agents.rs": "an agent's refusal",
    "controller/src/cluster/members.rs": "an agent's view",
    "controller/src/database/platform/bootstrap.rs": "a container's last message",
    "controller/src/database/platform/promotion.rs": "an agent's refusal",
    "controller/src/database/switchover.rs": "an agent's refusal",
}
# It holds the wordings that older releases write and match.
WORDINGS = "agent/core/src/compat.rs"
# The words of servers, the kernel and Kubernetes that Regent also uses, and a mark that it leaves in servers.
FOREIGN = {
    *("Binlog Dump", "sent all", "Waiting for", "waiting for", "the database system is", "could not bind", "configuration file "),
    *("record cannot match because", "No space left", "No space left on device", "Input/output error", "Read-only file system"),
    *("exceeded quota", "got signal", "Regent's, for the cluster"),
}
STRING = r'"((?:[^"\\]|\\.)*)"'
MATCH = re.compile(
    rf"\.(?:contains|starts_with|ends_with|strip_prefix|strip_suffix|r?split_once|find|replacen?)\(&?(?:format!\()?{STRING}"
)
PARSE = re.compile(r"\bReasons::parse\(|\bReason::of\(|(?:Reason::\w+|\breason)\.is_in\(")


def production() -> Iterator[tuple[str, str]]:
    for path in sorted([*ROOT.glob("agent/**/src/**/*.rs"), *ROOT.glob("controller/src/**/*.rs")]):
        if not re.search(r"tests\b|fixtures|node_modules", str(path.relative_to(ROOT))):
            code = re.split(r"#\[cfg\(test\)\]\s*(?:pub\S* )?mod \w+ \{", path.read_text())[0]
            yield str(path.relative_to(ROOT)), re.sub(r"(?m)^\s*//.*$", "", code)


def is_phrase(text: str) -> bool:
    return re.search(r"[a-z]{2}\S* \S*[A-Za-z]{2}|[a-z]ed: ", text) is not None


def problems(files: dict[str, str]) -> Iterator[str]:
    written = "\n".join(text for code in files.values() for text in re.findall(STRING, MATCH.sub("", code), re.DOTALL))
    for name, code in files.items():
        if PARSE.search(code) and name not in ARRIVALS:
            yield f"{name} reads a reason code from text: take `Reasons` from where the text arrives"
        for phrase in MATCH.findall(code):
            longest = max(re.split(r"\{[^}]*\}", phrase), key=len)
            if name != WORDINGS and is_phrase(longest) and longest in written and phrase not in FOREIGN:
                yield f"{name} matches Regent's own words {phrase!r}: give the message a reason code"
    yield from (f"{name} reads no reason code: remove it from ARRIVALS" for name in ARRIVALS if not PARSE.search(files[name]))


if __name__ == "__main__":
    sys.exit("\n".join(problems(dict(production()))) or None)
