import type { ClusterView, HistoryEntry } from "../api/types";
import { nameOf } from "./cluster";

/** Each phase, and the event that ends it. */
export const PHASES = {
  detect: "the failover begins",
  fence: "the old epoch is over",
  freeze: "enough replicas have stopped receiving",
  choose: "a new primary is selected",
  promote: "it is writable",
  publish: "it is published to clients",
};
export const OUTCOMES = {
  pending: ["info", "In progress"],
  served: ["good", "Completed"],
  failed: ["bad", "Failed"],
  given_up: ["warn", "Aborted"],
} as const;
const KINDS: Record<string, string> = {
  bootstrap: "Bootstrap",
  switchover: "Switchover",
  restart: "Restart in place",
  forced: "Forced failover",
};

export function describe(view: ClusterView, { reason, former, member }: HistoryEntry): string {
  const from = former === null || former === member ? "on" : `from ${nameOf(view, former)} to`;
  return `${KINDS[reason] ?? "Failover"} ${from} ${nameOf(view, member)}`;
}

export const entryKey = (entry: HistoryEntry) => `${entry.epoch} ${entry.at_ms}`;
export const totalMs = (entry: HistoryEntry) => Object.values(entry.phases_ms).reduce((sum, ms) => sum + ms, 0);
