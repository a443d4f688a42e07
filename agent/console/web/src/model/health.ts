import type { Database } from "../api/types";
import { EXTERNAL, isHealthy, type Cluster, type Member } from "./cluster";
import { stateOf } from "./databases";
import { ago, count } from "./format";

export type Tone = "good" | "warn" | "bad" | "info" | "neutral";
type Health = [tone: Tone, title: string, detail: string];

/** With a `database`, it agrees with the list of databases. */
export function health(cluster: Cluster, database?: Database): Health {
  const [tone, title, detail] = liveHealth(cluster);
  return tone === "good" && database && stateOf(database) === "Needs attention"
    ? ["warn", "Needs attention", detail]
    : [tone, title, detail];
}

function liveHealth({ view, primary, members, stale, at, now }: Cluster): Health {
  if (stale) return ["bad", "Status unknown", `No member answers. The last reply arrived ${ago(at, now)}.`];
  // The primary's own agent knows first, unless it is cut off from a quorum that the others still have.
  const own = primary?.own?.serving;
  const verdict = own && (view.serving.ok || view.leader === null) && own.reason !== "QuorumLost" ? own : view.serving;
  const cause = `Writes fail: ${verdict.message}. ${verdict.remedy}`;
  if (verdict.reason === "QuorumLost") return ["bad", "No quorum", cause];
  if (view.handed_over) return ["info", "Handed over", view.status];
  if (view.primary === EXTERNAL) return [members.every(isHealthy) ? "info" : "warn", "Standby", view.status];
  if (primary?.unreachable)
    return ["bad", "Primary unreachable", `${primary.name} does not answer the console. Regent reports: ${view.status}`];
  if (view.switchover !== null) return ["info", "Switchover in progress", view.switchover];
  if (verdict.reason === "CommitsWaiting") return ["bad", "Commits are waiting", cause];
  if (!verdict.ok || !primary) return ["bad", "No writable primary", cause];
  const serving = `${primary.name} is the primary.`;
  if (view.sync.mode === "degraded")
    return ["warn", "Replication degraded", `${serving} Commits wait for no replica, so failover is not possible.`];
  const unhealthy = members.filter((member) => !isHealthy(member)).map(({ name }) => name);
  if (unhealthy.length) return ["warn", "Needs attention", `${serving} Not healthy: ${unhealthy.join(", ")}.`];
  if (view.paused) return ["warn", "Maintenance mode", `${serving} Automatic failover is paused.`];
  const warned = members.flatMap((member) => member.warnings ?? []).length;
  return [
    "good",
    "Healthy",
    `${primary.name} is the primary and accepts writes.${warned ? ` See ${count(warned, "warning")} below.` : ""}`,
  ];
}

export function memberState(member: Member): [Tone, string] {
  if (member.unreachable) return ["bad", "unreachable"];
  if (member.server === "recloning") return ["warn", `recloning ${Math.floor((member.reclone_progress ?? 0) * 100)}%`];
  if (member.server !== "running" && member.server !== "witness")
    return [member.server === "starting" ? "warn" : "bad", member.server];
  if (member.role === "primary") return member.writable ? ["info", "primary"] : ["bad", "not writable"];
  return [isHealthy(member) ? "good" : "warn", member.standing || member.role];
}

export function warnings({ members }: Cluster): [member: string, text: string][] {
  return members.flatMap(({ name, unreachable, why_not, warnings = [] }) =>
    [unreachable ?? why_not, ...warnings].filter(Boolean).map((text): [string, string] => [name, text]),
  );
}
