import type { Database, DatabaseName } from "../api/types";
import { count, ENGINES } from "./format";

/** Worst first. */
export const STATES = {
  Unavailable: "bad",
  "Needs attention": "warn",
  Starting: "info",
  Changing: "info",
  Healthy: "good",
  Standby: "good",
  Stopped: "neutral",
} as const;
export type State = keyof typeof STATES;

const IN_PROGRESS = [
  "Starting",
  "Changing",
  "RollingOut",
  "Growing",
  "Upgrading",
  "WaitsForWindow",
  "FirstBackupRuns",
  "ProxyNotReady",
];
const NOT_SETTINGS = ["created", "revision", "status"];

export const fullName = ({ namespace, name }: DatabaseName) => `${namespace}/${name}`;
export const pageOf = (database: DatabaseName) => `/databases/${fullName(database)}`;
export const product = ({ engine, status }: Database) => `${ENGINES[engine]} ${status?.version ?? ""}`;
export const reasonOf = ({ status }: Database) => status?.says ?? "the Database controller has not reported yet";

export function stateOf({ running, status }: Database): State {
  if (!running) return "Stopped";
  if (!status) return "Starting";
  const failing = status.conditions.filter((condition) => condition.status !== "True");
  const [serving, settled] = ["Serving", "Settled"].map((name) => failing.find(({ type }) => type === name)?.reason);
  if (serving === "SourceUnavailable") return "Needs attention";
  if (serving === "Standby") return failing.some(({ type }) => type === "Ready") ? "Needs attention" : "Standby";
  const stuck = serving === "PodFails" || (settled && !IN_PROGRESS.includes(settled));
  // The reason `Starting` also describes a database that has lost all its pods. Only a new one has no data version.
  if (serving) return stuck || status.dataVersion ? "Unavailable" : "Starting";
  if (!status.says) return "Healthy";
  // A pod that can never start is also reported as `RollingOut`.
  if (failing.some(({ reason }) => reason === "MemberMissing")) return "Needs attention";
  return IN_PROGRESS.includes(settled ?? failing[0]?.reason ?? "") ? "Changing" : "Needs attention";
}

export function worstFirst(databases: Database[]): Database[] {
  const rank = (database: Database) => Object.keys(STATES).indexOf(stateOf(database));
  return databases.toSorted((a, b) => rank(a) - rank(b) || (fullName(a) < fullName(b) ? -1 : 1));
}

export function matches(database: Database, search: string): boolean {
  const text = [fullName(database), product(database), stateOf(database), reasonOf(database)].join(" ").toLowerCase();
  return search.split(" ").every((word) => text.includes(word.toLowerCase()));
}

function flatten([path, value]: [string, unknown]): [string, string][] {
  if (typeof value !== "object" || value === null) return [[path, String(value)]];
  // An index would show every later entry as changed when one is removed.
  const keyOf = (key: string, inner: unknown) => (Array.isArray(value) && (inner as { name?: string } | null)?.name) || key;
  return Object.entries(value).flatMap(([key, inner]) => flatten([`${path}.${keyOf(key, inner)}`, inner]));
}

export function differences(before: Database | undefined, after: Database) {
  const settings = (database: object = {}) =>
    new Map(
      Object.entries(database)
        .filter(([key]) => !NOT_SETTINGS.includes(key))
        .flatMap(flatten),
    );
  const [old, next] = [settings(before), settings(after)];
  return [...new Set([...old.keys(), ...next.keys()])]
    .map((field) => ({ field, from: old.get(field), to: next.get(field) }))
    .filter(({ from, to }) => from !== to);
}

const removed = <T extends { name: string }>(before: T[] = [], after: T[] = []) =>
  before.filter((old) => after.every(({ name }) => name !== old.name));

export const isDisruptive = (before: Database, after: Database) =>
  after.members < before.members ||
  (before.running && !after.running) ||
  removed(before.users, after.users).length > 0 ||
  removed(before.databases, after.databases).some(({ reclaimPolicy }) => reclaimPolicy === "Delete");

const NO_FAILOVER = "With fewer than 3 members, writes stop if one fails.";

export function creationEffects(after: Database): string[] {
  return [
    `Starts ${count(after.members, "member")} with ${after.cpu} CPU, ${after.memory} of memory and a ${after.storage} volume per member.`,
    after.members < 3 && NO_FAILOVER,
    after.from
      ? "The data come from the source's backups. The source is not changed."
      : "If a deleted database of this name left its volumes, this one resumes with their data.",
    !after.backup?.store && "It has backups only if the installation has a default repository.",
  ].filter((effect) => effect !== false);
}

export function changeEffects(before: Database, after: Database): string[] {
  const restarts = before.cpu !== after.cpu || before.memory !== after.memory || !before.performance !== !after.performance;
  const when = after.restarts ? `in the maintenance window (${after.restarts})` : "now";
  const rollout =
    after.members < 3
      ? `Every member restarts, beginning ${when}. Writes stop meanwhile.`
      : `The members restart one at a time, beginning ${when}. Client sessions are closed when the primary changes.`;
  const added = after.members - before.members;
  return [
    before.running && !after.running && "All servers stop, and clients cannot connect. The volumes are retained.",
    !before.running && after.running && "The servers start with their retained data.",
    before.running && after.running && (restarts ? rollout : "No rolling restart is needed."),
    added > 0 && `Adds ${count(added, "member")}. Each clones the data.`,
    added < 0 && `Removes ${count(-added, "member")}, once the remaining members have all data.`,
    added !== 0 && after.members < 3 && NO_FAILOVER,
    before.storage !== after.storage && "Every volume is expanded, if its StorageClass allows it. Volumes never shrink.",
    ...removed(before.users, after.users).map(
      ({ name }) => `Locks the user ${name}, closes its sessions and deletes its Secret.`,
    ),
    ...removed(before.databases, after.databases).map(({ name, reclaimPolicy }) =>
      reclaimPolicy === "Delete"
        ? `Drops the database ${name} with all its data.`
        : `The database ${name} and its data are retained.`,
    ),
    before.protected && !after.protected && "The database can then be deleted.",
  ].filter((effect) => effect !== false);
}

export function deletionEffects({ name, backup, status }: Database): string[] {
  const deadline = backup?.disposeAfter ?? status?.backup?.disposeAfter;
  return [
    "All servers stop. The Services and the Secrets of the accounts are deleted.",
    `The volumes and the Secret \`${name}-regent\` are retained. A new database of this name resumes with their data.`,
    deadline ? `Backups are retained until their disposal deadline (${deadline}).` : "Any backups are retained.",
  ];
}
