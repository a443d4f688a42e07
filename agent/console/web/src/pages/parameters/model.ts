export type Parameter = {
  desired: string | null;
  running: string | null;
  source: string | null;
  persisted: string | null;
  changed_at_runtime: boolean;
  pending_restart: boolean;
};

export type Report = {
  members: string[];
  /** By parameter, then by member. */
  parameters: Record<string, Record<string, Parameter>>;
  drift: { kind: string; member: string | null; message: string }[];
};

export type Change = { key: string; old: string | null; new: string | null };
export type Configuration = { history: { version: number; at_ms: number; actor: string; changes: Change[] }[] };
export type Restart = { running: boolean; error: string | null; log: string[] };

export const describe = (change: Change) => `${change.key}: ${change.old ?? "unset"} → ${change.new ?? "unset"}`;
