import type { MemberReading } from "../api/queries";
import type { Agent, ClusterView, MemberView } from "../api/types";

/** The gateway waits 2.5 s for a member. */
const STALE_MS = 3000;
/** The member ID of a migration's source server, or of a standby cluster's upstream. */
export const EXTERNAL = 0;

/** `own` is its agent's current view. `unreachable` says why there is none, once that is known. */
export type Member = MemberView & { own?: ClusterView; unreachable?: string };

export interface Cluster {
  view: ClusterView;
  /** The member that sent `view`. */
  source: string;
  at: number;
  now: number;
  stale: boolean;
  agents: Agent[];
  /** Other polls ask only these: hung members would use up the browser's six connections. */
  reachable: string[];
  members: Member[];
  primary?: Member;
}

export const nameOf = (view: ClusterView, id: number | null) =>
  view.members.find((member) => member.id === id)?.name ?? (id === null ? "none" : `member ${id}`);
export const hasAllData = ({ health, server }: Member) => (health ? health.has_all_data.ok === true : server === "running");
export const isHealthy = (member: Member) =>
  !member.unreachable && !member.why_not && (member.server === "witness" || hasAllData(member));
export const isHealthyReplica = (member: Member) => member.role === "replica" && isHealthy(member) && !member.standing;
export const quorumBlocker = ({ stale, view }: Cluster) =>
  stale ? "Needs a current status" : view.leader === null && "Needs a quorum";

function failure({ error, at }: MemberReading<ClusterView>, now: number) {
  return error?.message ?? (at && now - at > STALE_MS ? "no recent reply" : undefined);
}

/** Prefers current replies, then the newest epoch, then the Raft leader's own view. */
function bestView(readings: MemberReading<ClusterView>[], now: number) {
  const ranked = readings.flatMap((reading) => {
    const { name: source, data: view, at = 0 } = reading;
    if (!view) return [];
    const stale = Boolean(failure(reading, now));
    const rank = stale
      ? [0, at]
      : [1, view.generation, view.epoch, +(view.leader !== null), +(nameOf(view, view.leader) === source)];
    return { source, view, at, stale, rank };
  });
  return ranked.sort((a, b) => b.rank.map((value, index) => value - (a.rank[index] ?? 0)).find(Boolean) ?? 0)[0];
}

export function mergeViews(agents: Agent[], readings: MemberReading<ClusterView>[], now: number): Cluster | undefined {
  const best = bestView(readings, now);
  if (!best) return undefined;
  const members = best.view.members.map((member): Member => {
    const reading = readings.find(({ name }) => name === member.name);
    const unreachable = reading && failure(reading, now);
    const own = unreachable ? undefined : reading?.data;
    const self = own?.members.find(({ id }) => id === member.id);
    return { ...(best.view.leader === null && self ? self : member), volume: self?.volume, own, unreachable };
  });
  const reachable = readings.filter((reading) => reading.data && !failure(reading, now)).map(({ name }) => name);
  return { ...best, now, agents, reachable, members, primary: members.find(({ id }) => id === best.view.primary) };
}

export function fastestCandidate(cluster: Cluster): Member | undefined {
  const candidates = cluster.members.filter((member) => !member.unreachable && member.estimated_failover_ms !== undefined);
  return cluster.primary?.writable && !cluster.primary.unreachable
    ? candidates.sort((a, b) => a.estimated_failover_ms! - b.estimated_failover_ms!)[0]
    : undefined;
}
