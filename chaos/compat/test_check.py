"""Negative controls of check.py. Each case edits a copy of one release, so later changes to the source do not affect it."""

import re

import check
import pytest
import releases

BASE = "45f692c5"
SYS, CGROUP, STATE = "agent/sys/src/lib.rs", "agent/sys/src/cgroup.rs", "agent/core/src/state.rs"
# Added to the release and to both copies, for the kinds of type that are rare in Regent.
SAMPLES = """
pub struct Named { pub a: u8 }
pub struct Sealed { pub a: u8 }
pub struct Hidden { pub a: u8 }
pub struct Pair(pub u8);
pub struct HiddenPair(pub u8);
pub struct Marker;
pub enum Closed { Unit, Tuple(u8), Record { a: u8 }, Marked { a: u8 } }
#[non_exhaustive] pub enum Ordered { First, Second }
#[non_exhaustive] pub enum Open { Record { b: u8 }, #[non_exhaustive] Growing { c: u8 }, #[serde(other)] Other }
#[non_exhaustive] pub struct Extensible { pub d: u8 }
pub struct Opaque { e: u8 }
pub struct OpaquePair(pub u8, u16);
pub(crate) struct Internal { pub f: u8 }
pub trait Shape { fn area(&self); fn name(&self) {} }
"""
# The file, the text to replace (or "" to append), its replacement, and the expected message.
BREAKS = [
    ("agent/api/src/**/*.rs", '"/fencing"', '"/power"', "route /fencing is gone"),
    ("agent/api/src/metrics/member.rs", '"regent_serving"', '"regent_serving2"', "regent_serving is gone"),
    ("Makefile", "\nwarming-bench:", "\nwarm-bench:", "make warming-bench is gone"),
    ("agent/ctl/src/change.rs", "keep_sessions: bool", "keep: bool", "regentctl switchover has lost: --keep-sessions"),
    (CGROUP, "pub fn of_init", "pub fn of_pid_1", "regent_sys::cgroup::of_init fn.* is gone"),
    (STATE, "pub struct ClusterState {", "pub struct ClusterState { pub extra: u8,", "ClusterState .* gained the field extra"),
    ("agent/api/src/**/*.rs", '"/notifications/test"', '"/notify"', "route /notifications/test is gone"),
    ("agent/ctl/src/args.rs", "serving: bool", "up: bool", "regentctl list has lost: --serving"),
    ("agent/ctl/src/args.rs", "short = 'n'", "short = 'i'", "regentctl watch has lost: -n"),
    ("agent/ctl/src/args.rs", ', visible_alias = "reinit"', "", "regentctl reinit is gone"),
    ("agent/setup/src/lib.rs", "dry_run: bool", "check: bool", "regent init has lost: --dry-run"),
    ("agent/src/main.rs", '["agent", "archiver"]', '["agent"]', "regent check has lost: --service archiver"),
    ("agent/core/src/switchover.rs", "pub keep_sessions", '#[serde(rename = "keep")] pub keep_sessions', "lost keep_sessions"),
    ("agent/core/src/reason.rs", "    NoPrimary:", '    Early: "", "";\n    NoPrimary:', "Reason::NoPrimary has moved"),
    (SYS, "Named { pub a: u8", "Named { pub a: u8, pub b: u8", "Named .* gained the field b"),
    (SYS, "pub struct Sealed", "#[non_exhaustive] pub struct Sealed", r"Sealed is now #\[non_exhaustive\]"),
    (SYS, "Hidden { pub a: u8", "Hidden { pub a: u8, pub(crate) b: u8", "Hidden .* gained a private field"),
    (SYS, " Pair(pub u8", " Pair(pub u8, pub u8", "::Pair .* gained the field 1"),
    (SYS, "HiddenPair(pub u8", "HiddenPair(pub u8, u8", "HiddenPair .* gained a private field"),
    (SYS, "OpaquePair(pub u8", "OpaquePair(u8", "OpaquePair::0 u8 is gone"),
    (SYS, "Marker;", "Marker {}", "Marker .* list of fields"),
    (SYS, "Marked { a: u8 } }", "Marked { a: u8 }, Last }", "Closed .* gained the variant Last"),
    (SYS, "Marked {", "#[non_exhaustive] Marked {", "Closed::Marked is now"),
    (SYS, "Unit,", "Unit(u8),", "Closed::Unit .* list of fields"),
    (SYS, "Tuple(u8", "Tuple(u8, u8", "Closed::Tuple .* gained the field 1"),
    (SYS, "Record { b: u8", "Record { b: u8, z: u8", "Open::Record .* gained the field z"),
    (SYS, "First, Second", "Second, First", "Ordered::First has moved from 0 to 1"),
    (SYS, "fn area(&self);", "fn area(&self); fn sides(&self);", "Shape::sides is a new required"),
    (SYS, "fn area(&self);", "fn area(&self); type Unit;", "Shape::Unit is a new required"),
    (SYS, "fn name(&self) {}", "fn name(&self);", "Shape::name is a new required"),
    (SYS, "trait Shape", "trait Shape: Clone", "Shape has the new supertrait Clone"),
    (check.KNOWN, "Rpc:Suspend", "Rpc:Resume", "must not grow: .*Rpc:Resume"),
    (CGROUP, "", "pub fn run() {}", "cgroup::run is new and public"),
    (CGROUP, "", "pub struct Error;", "cgroup::Error is new and public"),
    (SYS, "", "impl Named { pub fn new() {} }", "Named::new is new and public"),
    (SYS, "", "impl Named { pub fn lonely(&self) {} }", "Named::lonely is new and public"),
    (SYS, "", "pub fn tested() {}\n#[cfg(test)]\nmod more { use regent_sys::tested; }", "tested is new and public"),
    (SYS, "", "pub const QUOTED: u8 = 0;", "QUOTED is new and public"),
    ("agent/src/main.rs", "", "// regent_sys::QUOTED", "QUOTED is new and public"),
]
COMPATIBLE = [
    ("agent/ctl/src/change.rs", "keep_sessions: bool", '#[arg(alias = "keep-sessions")] keep: bool'),
    ("agent/core/src/reason.rs", '";\n}\n', '";\n    Late: "", "";\n}\n'),
    (check.KNOWN, "regent_supervisor enum_variant_added: variant Rpc:Suspend\n", ""),
    (SYS, "First, Second", "Zeroth = 2, First = 0, Second"),
    (SYS, "c: u8 },", "c: u8, z: u8 }, Added,"),
    (SYS, "pub d: u8", "pub d: u8, pub z: Reached"),
    (SYS, "{ e: u8", "{ e: u8, pub z: u8"),
    (SYS, "pub u8, u16", "pub u8, u32, u8"),
    (SYS, "pub f: u8", "pub f: u8, pub z: u8"),
    (SYS, "fn name(&self) {}", "fn name(&self) {} fn provided(&self) {}"),
    (SYS, "", "pub struct Reached; pub(crate) fn inner() {} mod private { pub fn unreachable() {} }"),
    (SYS, "", "pub mod fresh { pub fn open() -> Handle {} pub struct Handle; }"),
    (SYS, "", "impl fresh::Handle { pub fn shut(self: &Arc<Self>) {} }"),
    ("agent/setup/src/host.rs", "", "use regent_sys::{fresh as new}; fn user() { new::open().shut(); }"),
    ("controller/src/lib.rs", "", "pub fn for_the_binary() {}"),
    ("controller/src/main.rs", "", "use regent_controller::for_the_binary;"),
    ("chaos/testkit/src/lib.rs", "", "pub fn harness_only() {}"),
]


def edited(directory, edits):
    checkout = releases.extract(BASE, directory)
    for pattern, old, new, *_ in [(SYS, "", SAMPLES), *edits]:
        files = [file for file in checkout.glob(pattern) if old in file.read_text()]
        assert files, f"{pattern} lacks {old}"
        for file in files:
            source = file.read_text()
            file.write_text(source.replace(old, new) if old else f"{source}\n{new}\n")
    return check.Interfaces(checkout)


@pytest.fixture(scope="module")
def released(tmp_path_factory):
    older = check.Interfaces(releases.extract("0207943d", tmp_path_factory.mktemp("older")))
    return {"0207943d": older, BASE: edited(tmp_path_factory.mktemp("released"), [])}


@pytest.fixture(scope="module")
def faults(released, tmp_path_factory):
    return "\n".join(check.faults(released, edited(tmp_path_factory.mktemp("broken"), BREAKS)))


@pytest.mark.parametrize("message", dict.fromkeys(case[-1] for case in BREAKS))
def test_break_is_reported(faults, message):
    assert re.search(message, faults)


def test_compatible_changes_and_released_breaks_pass(released, tmp_path):
    assert list(check.faults(released, edited(tmp_path, COMPATIBLE))) == []


def test_commands_read_from_source_have_every_option_of_the_recorded_help(released):
    recorded = check.contract.load(releases.recording(BASE))
    generated = {"-h", "--help", "-V", "--version"}
    for command in (subject for subject in recorded if subject.startswith("regent")):
        options = {fact for fact in recorded[command] if "[" not in fact} - generated
        assert options <= released[BASE].commands[command]


def test_the_previous_release_has_a_recording_and_an_upgrade_scenario():
    scenarios = (releases.ROOT / "chaos/scenarios.yaml").read_text()
    assert f"--from {releases.PREVIOUS}" in scenarios.partition("- name: upgrade/previous\n")[2].partition("- name:")[0]
    assert releases.recording(releases.PREVIOUS).exists()
