// The public Database API. Each change is first planned with a dry run.
import { createContext, use } from "react";
import { differences } from "../model/databases";
import { change, get, hasStatus } from "./client";
import type { Database, DatabaseName, Spec } from "./types";

/** `after` is the result of the dry run. `run` repeats exactly that request. */
export type Plan = { before?: Database; after: Database; run: () => Promise<unknown> };

export const DATABASES = "/v1/databases";
export const databasePath = ({ namespace, name }: DatabaseName) => `${DATABASES}/${namespace}/${name}`;

export const DatabaseContext = createContext<Database | undefined>(undefined);
export const useDatabase = () => use(DatabaseContext)!;

export async function getAllPages(path: string, signal?: AbortSignal, next?: string): Promise<Database[]> {
  const query = next ? `&continue=${encodeURIComponent(next)}` : "";
  const page = await get<{ items: Database[]; continue: string | null }>(path + query, signal);
  return page.continue ? [...page.items, ...(await getAllPages(path, signal, page.continue))] : page.items;
}

export async function planCreation(path: string, body: object): Promise<Plan> {
  const after = await change<Database>("POST", `${path}?dryRun=true`, body);
  // The API is idempotent: it answers with a stored database that matches the request.
  if (after.revision) throw new Error(`${after.namespace}/${after.name} already exists. Choose another name.`);
  return { after, run: () => change("POST", path, body) };
}

/** Every status update changes the revision too. So this compares the settings, and returns the current revision. */
async function requireUnchanged(before: Database) {
  const current = await get<Database>(databasePath(before));
  if (current.created !== before.created || differences(before, current).length > 0)
    throw new Error("The database was changed after this preview, so your change was not applied. Preview it again.");
  return current.revision;
}

async function apply(before: Database, patch: object, attempts = 3): Promise<unknown> {
  const revision = await requireUnchanged(before);
  return change("PATCH", databasePath(before), patch, { "If-Match": `"${revision}"` }).catch((error: unknown) => {
    if (!hasStatus(error, 409) || attempts === 1) throw error;
    return apply(before, patch, attempts - 1);
  });
}

export async function planChange(database: Database, edit: (before: Spec) => Partial<Spec>): Promise<Plan> {
  const before = await get<Database>(databasePath(database));
  const patch = edit(before);
  const after = await change<Database>("PATCH", `${databasePath(before)}?dryRun=true`, patch);
  return { before, after, run: () => apply(before, patch) };
}

export async function planDeletion(before: Database) {
  await change("DELETE", `${databasePath(before)}?dryRun=true`);
  return { run: () => requireUnchanged(before).then(() => change("DELETE", databasePath(before))) };
}
