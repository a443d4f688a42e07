//! Fuzz target for the state that Raft replicates. The input has one JSON command per line. Members replay the Raft log, so a
//! command that panics would crash every member at every start.

use std::collections::{BTreeMap, BTreeSet};

use regent_core::state::{ClusterIdentity, ClusterState, Command, MemberInfo, PromotionDecision, PromotionReason};
use regent_core::{EngineKind, Epoch, MemberId, Position, Settings};

/// Applies the commands in `bytes` to an empty state. No command may panic, and the resulting state must survive serialization.
pub(crate) fn run(bytes: &[u8]) {
    let mut state = ClusterState::default();
    for line in bytes.split(|byte| *byte == b'\n') {
        let Ok(command) = serde_json::from_slice::<Command>(line) else { continue };
        state.apply(command);
        let _ = (state.timeline(), state.timeline_ahead());
    }
    let stored = serde_json::to_vec(&state).expect("serialize the state");
    serde_json::from_slice::<ClusterState>(&stored).expect("deserialize the state");
}

pub(crate) fn seeds() -> Vec<Vec<u8>> {
    let info = |name: &str| MemberInfo { name: name.to_owned(), database_address: "a:1".to_owned(), ..MemberInfo::default() };
    let members: BTreeMap<_, _> = [1, 2, 3].map(|id| (MemberId(id), info(&format!("m{id}")))).into();
    let created =
        ClusterIdentity { name: "c".to_owned(), cluster_id: "x".to_owned(), generation: 1, engine: EngineKind::Mariadb };
    let position = |text: &str| text.parse().map(Position::Mariadb).expect("GTIDs");
    let promote = |member, epoch, version, text| {
        Command::Appoint(PromotionDecision {
            member: MemberId(member),
            epoch: Epoch(epoch),
            sync_version: version,
            floor: position(text),
            origin: "1".to_owned(),
            system_id: String::new(),
            answered: BTreeSet::from([MemberId(3)]),
            reason: PromotionReason::Crash,
            why: String::new(),
            in_vain: 0,
            at_ms: 5,
            phases_ms: BTreeMap::new(),
            lost: 0,
            forced: false,
            life: None,
        })
    };
    let create = Command::Create { created, settings: Settings::default(), members };
    let histories = [
        vec![
            create.clone(),
            promote(1, 0, 0, ""),
            Command::Serving { member: MemberId(1), epoch: Epoch(1), phases_ms: BTreeMap::from([("frozen".to_owned(), 1.5)]) },
            Command::Vacate { member: MemberId(1), epoch: Epoch(1), reason: "r".to_owned(), position: Some(position("0-1-7")) },
            promote(2, 1, 1, "0-1-7"),
        ],
        vec![
            create,
            Command::AddMember { id: MemberId(4), info: info("m4"), directory: Some(9) },
            Command::RetireMember { id: MemberId(4) },
            Command::RemoveMember { id: MemberId(4) },
            Command::SetSettings { settings: Settings::fast() },
            Command::GoOnAlone { member: MemberId(1) },
        ],
    ];
    let line = |command: &Command| serde_json::to_string(command).expect("a command");
    histories.iter().map(|commands| commands.iter().map(line).collect::<Vec<_>>().join("\n").into_bytes()).collect()
}
