// The reply of GET /performance, from agent/runtime/src/performance.rs.

import { NONE } from "../../model/format";

export const WAITS = { running: "Running", io: "I/O", lock: "Lock", commit: "Commit", client: "Client", other: "Other" };
export type Wait = keyof typeof WAITS;
/** Average active sessions. */
export type Load = Partial<Record<Wait, number>>;
export type Rate = "operations_per_s" | "latency_ms" | "rollbacks_per_s";
export type Point = { at_ms: number; samples: number; sessions: Load } & Record<Rate, number | null>;
export type Session = {
  id: number;
  user: string;
  database: string;
  statement: string;
  elapsed_ms: number;
  wait: Wait;
  state: string;
};

export interface History {
  from_ms: number;
  to_ms: number;
  step_ms: number;
  points: Point[];
  mean: Point;
  top_statements: { statement: string; database: string; sessions: Load }[];
  slow_statements: (Session & { at_ms: number })[];
}

export interface Report {
  enabled: true;
  error: string | null;
  history: History;
  locks: { waiting: Session; blockers: Session[] }[];
  unused_indexes: {
    indexes: { database: string; table: string; name: string; bytes: number | null }[];
    incomplete: string | null;
  } | null;
  indexes_at_ms: number;
}

const SHORT = new Intl.NumberFormat("en", { notation: "compact", maximumSignificantDigits: 3 });
export const figure = (n: number | null | undefined) =>
  n == null ? NONE : n > 0 && n < 0.01 ? "< 0.01" : SHORT.format(Number(n.toFixed(2)));
export const total = (load: Load) => Object.values(load).reduce((sum, each) => sum + each, 0);

/** The waits in a fixed order, each with the sum of those before it. */
export function stack(load: Load) {
  let sum = 0;
  return (Object.keys(WAITS) as Wait[]).map((wait) => {
    const part = { wait, below: sum, value: load[wait] ?? 0 };
    sum += part.value;
    return part;
  });
}

/** A round upper end for an axis. */
export function ceiling(values: number[]) {
  const most = Math.max(1, ...values);
  const power = 10 ** Math.floor(Math.log10(most));
  return power * ([1, 2, 3, 4, 6, 8].find((step) => step * power >= most) ?? 10);
}
