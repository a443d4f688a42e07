//! The options of a simulation run.

use regent_core::EngineKind;
use regent_core::settings::{DEFAULT_STALL_TOLERANCE_MS, Durability};

use crate::clock::{MS, Micros};
use crate::control::Control;

/// An operator's procedure that runs during the faults.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum Maintenance {
    /// A restore in place, and sometimes its rollback.
    Restore,
    /// A major upgrade, and sometimes its rollback.
    Upgrade,
    /// A recovery from quorum loss, with one surviving member.
    QuorumLoss,
}

#[derive(Clone, Debug)]
pub struct Options {
    pub seed: u64,
    /// The number of members with a database.
    pub database_count: usize,
    /// Whether there is also a witness.
    pub witness: bool,
    /// Two members without a witness switch each other off.
    pub power_fencing: bool,
    /// The engine whose GTID format is simulated.
    pub engine: EngineKind,
    /// With `Async`, only the lease prevents two writers.
    pub durability: Durability,
    /// Replicas acknowledge writes before they are on disk. A machine crash can lose such writes.
    pub memory_acks: bool,
    /// `stall_tolerance_ms` of the cluster.
    pub stall_tolerance_ms: u64,
    /// Simulate supervisors of an older release, which cannot suspend a server.
    pub old_supervisors: bool,
    /// Inject only transient stalls, which must not cause any server to be killed.
    pub stalls_only: bool,
    /// All members stay slow. With `stalls_only`, the only other fault is the loss of the primary's host.
    pub slow: bool,
    pub fault_duration: Micros,
    /// How long the cluster may take to become healthy after the faults.
    pub recovery_timeout: Micros,
    pub maintenance: Option<Maintenance>,
    /// The negative control: a safeguard to disable.
    pub control: Option<Control>,
    /// Record one line per event.
    pub trace: bool,
}

impl Options {
    /// Derives the engine, topology and settings from `seed`.
    #[must_use]
    pub fn from_seed(seed: u64) -> Self {
        let engine = if seed.is_multiple_of(2) { EngineKind::Mysql } else { EngineKind::Mariadb };
        let (database_count, witness) = match seed % 5 {
            0 => (5, false),
            1 => (2, true),
            2 => (3, true),
            _ => (3, false),
        };
        let durability = match seed % 9 {
            4 => Durability::Async,
            7 => Durability::Strict,
            _ => Durability::Sync,
        };
        Self {
            seed,
            database_count,
            witness,
            engine,
            power_fencing: false,
            durability,
            memory_acks: (seed / 10) % 3 == 2,
            stall_tolerance_ms: if seed % 7 < 3 { 1000 } else { 0 },
            old_supervisors: seed.is_multiple_of(11),
            stalls_only: false,
            slow: false,
            fault_duration: 15_000 * MS,
            recovery_timeout: 60_000 * MS,
            maintenance: None,
            control: None,
            trace: false,
        }
    }
}

impl Options {
    /// A run with default timings whose faults all end by themselves.
    #[must_use]
    pub fn with_stalls(seed: u64) -> Self {
        Self {
            stalls_only: true,
            stall_tolerance_ms: DEFAULT_STALL_TOLERANCE_MS,
            old_supervisors: false,
            fault_duration: 70_000 * MS,
            ..Self::from_seed(seed)
        }
    }

    /// A run with default timings in which all members stay slow, and the primary's host is lost in the end.
    #[must_use]
    pub fn with_slow_members(seed: u64) -> Self {
        Self { slow: true, ..Self::with_stalls(seed) }
    }

    #[must_use]
    pub fn with_power_fencing(self) -> Self {
        Self { power_fencing: true, database_count: 2, witness: false, fault_duration: 70_000 * MS, ..self }
    }

    /// Disables a safeguard, and configures the cluster to depend on it.
    #[must_use]
    pub fn with_control(mut self, control: Control) -> Self {
        self.control = Some(control);
        // The shortest timings give the most failovers.
        self.stall_tolerance_ms = 0;
        self.memory_acks |= control == Control::MemoryNotMissed;
        self.maintenance = match control {
            Control::SwapNotRecorded | Control::TicketForgotten => Some(Maintenance::Restore),
            Control::UpgradeOfAStaleCopy => Some(Maintenance::Upgrade),
            Control::ReachableMembersIgnored | Control::EpochsNotSkipped => Some(Maintenance::QuorumLoss),
            _ => self.maintenance,
        };
        if control.affects_lease() {
            self.durability = Durability::Async;
        }
        match control {
            Control::PowerOffNotVerified
            | Control::ArmingSurvivesBoot
            | Control::DegradedReplicaFences
            | Control::PauseNotNoticed => self.with_power_fencing(),
            Control::LateRepliesDropped | Control::ElectionsIgnoreDelays => {
                Self { control: self.control, trace: self.trace, ..Self::with_slow_members(self.seed) }
            }
            _ => self,
        }
    }
}
