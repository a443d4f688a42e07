import type { Engine } from "../api/types";

export const NONE = "–";
export const HOUR_MS = 3_600_000;
export const DAY_MS = 24 * HOUR_MS;
export const ENGINES = { mysql: "MySQL", mariadb: "MariaDB", postgres: "PostgreSQL" };

export const utc = (ms: number) => new Date(ms).toISOString().slice(0, 19).replace("T", " ");
export const label = (word: string) => word.charAt(0).toUpperCase() + word.slice(1).replaceAll("_", " ");
export const count = (n: number, noun: string) => `${n.toLocaleString("en")} ${noun}${n === 1 ? "" : "s"}`;
export const logAmount = (engine: Engine, n: number) => (engine === "postgres" ? bytes(n) : count(n, "transaction"));
export const ago = (ms: number, now: number) =>
  now - ms < 1000 ? "< 1 s ago" : `${duration(Math.floor((now - ms) / 1000) * 1000)} ago`;

/** Rounds down, so that a month with an outage never shows 100%. */
export const percent = (value: number | null) => (value === null ? NONE : `${Math.floor(value * 1000) / 1000}%`);

export function parseUtc(text: string): number | undefined {
  const plain = text
    .trim()
    .replace(/ ?(Z|UTC)$/, "")
    .replace("T", " ");
  const ms = Date.parse(`${plain.replace(" ", "T")}Z`);
  // Date.parse turns February 30 into a day in March.
  return !Number.isNaN(ms) && utc(ms) === plain ? ms : undefined;
}

export function duration(ms: number | null | undefined): string {
  if (ms == null) return NONE;
  if (ms < 1000) return `${Math.round(ms)} ms`;
  const [size, unit] =
    ms < 120_000 ? [1000, "s"] : ms < 2 * HOUR_MS ? [60_000, "min"] : ms < 2 * DAY_MS ? [HOUR_MS, "h"] : [DAY_MS, "days"];
  return `${Number((ms / size).toFixed(1))} ${unit}`;
}

export function bytes(n: number): string {
  const power = Math.min(4, Math.floor(Math.log2(Math.max(n, 1)) / 10));
  return `${Number((n / 1024 ** power).toFixed(1))} ${["B", "KiB", "MiB", "GiB", "TiB"][power]}`;
}

/** The query for the UTC month `YYYY-MM`. */
export function monthQuery(month: string): string {
  const start = new Date(`${month}-01T00:00:00Z`);
  return `from_ms=${start.getTime()}&to_ms=${Date.UTC(start.getUTCFullYear(), start.getUTCMonth() + 1)}`;
}

export function recentMonths(): string[] {
  const now = new Date();
  return Array.from({ length: 14 }, (_, back) => utc(Date.UTC(now.getUTCFullYear(), now.getUTCMonth() - back)).slice(0, 7));
}
