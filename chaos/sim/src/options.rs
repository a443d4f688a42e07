//! What a run is made of.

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
    /// One member continues alone.
    QuorumLoss,
}

/// One run.
#[derive(Clone, Debug)]
pub struct Options {
    /// Everything random comes from it.
    pub seed: u64,
    /// Members with a database.
    pub databases: usize,
    /// And one without.
    pub witness: bool,
    /// The engine whose positions are used.
    pub engine: EngineKind,
    /// What commits wait for; `Async` has nothing but the lease between two writers.
    pub durability: Durability,
    /// Replicas acknowledge what only their machine's memory has, and machines lose that.
    pub memory: bool,
    /// `stall_tolerance_ms` of the cluster.
    pub stall_tolerance_ms: u64,
    /// The supervisors are of a release that cannot suspend a server.
    pub old_supervisors: bool,
    /// The only faults are stalls that the cluster must ride through.
    pub stalls_only: bool,
    /// How long faults happen.
    pub faults: Micros,
    /// How long the cluster may take to be well again afterwards.
    pub patience: Micros,
    /// An operator's procedure.
    pub maintenance: Option<Maintenance>,
    /// A safeguard that is off.
    pub control: Option<Control>,
    /// Keep a line of each event.
    pub trace: bool,
}

// === impl Options ===

impl Options {
    /// The run of a seed: the seed also chooses engine and members, unless these are set.
    #[must_use]
    pub fn of(seed: u64) -> Self {
        let engine = if seed.is_multiple_of(2) { EngineKind::Mysql } else { EngineKind::Mariadb };
        let (databases, witness) = match seed % 5 {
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
            databases,
            witness,
            engine,
            durability,
            memory: (seed / 10) % 3 == 2,
            stall_tolerance_ms: if seed % 7 < 3 { 1000 } else { 0 },
            old_supervisors: seed.is_multiple_of(11),
            stalls_only: false,
            faults: 15_000 * MS,
            patience: 60_000 * MS,
            maintenance: None,
            control: None,
            trace: false,
        }
    }
}

impl Options {
    /// A run with default timings whose faults all end by themselves.
    #[must_use]
    pub fn of_stalls(seed: u64) -> Self {
        Self {
            stalls_only: true,
            stall_tolerance_ms: DEFAULT_STALL_TOLERANCE_MS,
            old_supervisors: false,
            faults: 70_000 * MS,
            ..Self::of(seed)
        }
    }

    /// The same with a safeguard off, in a cluster that relies on it.
    #[must_use]
    pub fn without(mut self, control: Control) -> Self {
        self.control = Some(control);
        // The shortest timings give the most failovers.
        self.stall_tolerance_ms = 0;
        self.memory |= control == Control::MemoryNotMissed;
        self.maintenance = match control {
            Control::SwapNotRecorded | Control::TicketForgotten => Some(Maintenance::Restore),
            Control::UpgradeOfAStaleCopy => Some(Maintenance::Upgrade),
            Control::ReachableMembersIgnored | Control::EpochsNotSkipped => Some(Maintenance::QuorumLoss),
            _ => self.maintenance,
        };
        if control.is_of_the_lease() {
            self.durability = Durability::Async;
        }
        self
    }
}
