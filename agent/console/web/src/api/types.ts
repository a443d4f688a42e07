// The fields that the console reads. The names are those of the Rust types in agent/core, agent/journal and agent/ctl.

export type Role = "view" | "operate" | "admin";
export type Engine = "mysql" | "mariadb" | "postgres";
export type Login = { name: string; role?: Role; session: string; renewal?: string; renew_in_ms?: number };
export type Agent = { name: string; api_address: string };
export type Members = { cluster: string; members: Agent[] };
export type Missing = { member: string; error: string };
export type Delivery = { target: string; delivered_ms: number | null; error: string };
export type Endpoints = { read_write_port: number; read_only_port: number | null; user: string | null; database: string | null };
export type Entry = {
  member: string;
  seq: number;
  at_ms: number;
  kind: string;
  summary: string;
  actor?: string | null;
  address?: string;
  status?: number | null;
  error?: string;
  firing?: boolean;
};
export type Journals = { entries: Entry[]; missing: Missing[] };
export type VolumeView = { size_bytes: number; free_bytes: number };

export interface ClusterView {
  name: string;
  engine: Engine;
  generation: number;
  epoch: number;
  primary: number | null;
  leader: number | null;
  kept_by?: number;
  phase: "appointed" | "serving" | { vacated: object } | null;
  /** Both gateways add it to the reply of an older agent. */
  serving: { ok: boolean; reason: string; message: string; remedy: string };
  paused: boolean;
  sync: { mode: "sync" | "degraded" | "async" | "outside"; required_acks: number; members: number[]; attached?: number };
  members: MemberView[];
  status: string;
  switchover: string | null;
  handed_over?: object;
  history: HistoryEntry[];
}

export interface MemberView {
  id: number;
  name: string;
  role: "detached" | "frozen" | "replica" | "promoting" | "primary" | "witness";
  server: "unknown" | "stopped" | "starting" | "running" | "unhealthy" | "recloning" | "witness";
  epoch: number;
  position: string | null;
  lag: number | null;
  lag_ms: number | null;
  estimated_failover_ms?: number;
  writable: boolean;
  in_sync_set: boolean;
  why_not: string;
  /** An older agent does not report it. `ok` is null if unknown. */
  health?: { has_all_data: { ok: boolean | null } };
  warnings?: string[];
  version?: string;
  reclone_progress: number | null;
  database_address: string;
  standing: string;
  volume?: VolumeView;
}

export interface HistoryEntry {
  epoch: number;
  member: number;
  former: number | null;
  reason: string;
  at_ms: number;
  outcome: "pending" | "served" | "failed" | "given_up";
  phases_ms: Record<string, number>;
  lost: number;
  why: string;
}

export interface BackupStatus {
  at_ms: number;
  store: string;
  archives: boolean;
  restorable_ms: number | null;
  window: [number, number][];
  bases: {
    id: string;
    at_ms: number;
    member: string;
    stored: number;
    verified: boolean;
    encrypted: boolean;
    founding?: string;
    unusable?: string;
  }[];
  interval_s?: number;
  stored_bytes: number;
  gaps: number;
  doing: string;
  kept: boolean;
  trouble: string;
  drill?: { at_ms: number; duration_ms: number; error: string };
  drill_not_compared?: string;
}

export interface RestoreStatus {
  wish: string;
  doing: string;
  over: boolean;
  error: string;
  ended_ms: number;
  said: string;
  kept: boolean;
  upgrade?: string;
}

export interface Report {
  from_ms: number;
  to_ms: number;
  availability_percent: number | null;
  downtime_ms: number;
  planned_downtime_ms: number;
  outages: { from_ms: number; duration_ms: number; cause: string; detail: string }[];
  restores: { at_ms: number; drill: boolean; target: string; duration_ms: number; error: string; target_met: boolean }[];
  restore_target_met: boolean | null;
  backups_due: number;
  backups_missed_ms: number[];
  backup_percent: number | null;
  backup_target_met: boolean | null;
  targets: { restore_ms: number; backup_percent: number };
  missing: Missing[];
}

// Kubernetes only: controller/src/database/kind.rs, as controller/src/rest/render.rs flattens it.

export type DatabaseName = { namespace: string; name: string };
export type Condition = { type: string; status: string; reason: string; message: string; lastTransitionTime: string };
export type Database = DatabaseName & Spec & { created: string; revision: string | null; status: DatabaseStatus | null };

export type DeclaredUser = {
  name: string;
  passwordSecret?: { name: string };
  grants?: { database: string; access: string }[];
  privileges?: string[];
};
export type DeclaredDatabase = { name: string; owner?: string; extensions?: string[]; reclaimPolicy?: string };
export type EntryStatus = {
  name: string;
  state: "Ready" | "Failed" | "Pending" | "Removing" | "Standby";
  message?: string;
  secret?: string;
};

export interface Spec {
  engine: Engine;
  version?: string;
  members: number;
  cpu: string;
  memory: string;
  storage: string;
  running: boolean;
  protected: boolean;
  performance?: boolean;
  restarts?: string;
  backup?: { store: string; secret?: string; keySecret?: string; disposeAfter?: string };
  from?: object;
  administrator?: boolean;
  users?: DeclaredUser[];
  databases?: DeclaredDatabase[];
}

export interface DatabaseStatus {
  version: string;
  dataVersion?: string;
  serving: string;
  copies: string;
  says: string;
  backup?: Spec["backup"];
  recovery?: { earliest: string; latest: string };
  accounts: Record<string, string>;
  users?: EntryStatus[];
  databases?: EntryStatus[];
  placement?: { pod: string; node: string; zone: string }[];
  conditions: Condition[];
}
