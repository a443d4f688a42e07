import { mode } from "../api/mode";
import type { MemberReading } from "../api/queries";
import type { BackupStatus, RestoreStatus } from "../api/types";
import { isHealthyReplica, type Cluster } from "./cluster";
import { ago } from "./format";

const ARCHIVER_SILENT_MS = 60_000;

/** The same choice as `regent_core::backup::maker`. Members are sorted by ID. */
export const backupMember = ({ members, primary }: Cluster) => (members.findLast(isHealthyReplica) ?? primary)?.name;

/** Rounds inwards to whole seconds, so that both ends are valid recovery targets. */
export function restorableSpans(status: BackupStatus) {
  const second = (ms: number) => Math.floor(ms / 1000) * 1000;
  return status.window.map(([from, to]) => ({ from: second(from) + 1000, to: second(to) })).filter(({ from, to }) => from <= to);
}

export function backupProblem(status: BackupStatus, now: number): string {
  const archiver = mode.kubernetes ? "the container `regent-archive`" : "`regent archive`";
  if (now - status.at_ms > ARCHIVER_SILENT_MS + 1000 * (status.interval_s ?? 0))
    return `${archiver} last reported ${ago(status.at_ms, now)}. Check that it is running.`;
  return status.trouble || (status.archives ? "" : "it is not archiving the WAL or binlog now.");
}

/** The running restore, or else the last one. */
export function latestRestore(readings: MemberReading<RestoreStatus>[]) {
  const restores = readings.flatMap(({ name, data }) => (data ? { ...data, member: name } : []));
  return restores.find(({ over }) => !over) ?? restores.sort((a, b) => b.ended_ms - a.ended_ms)[0];
}
