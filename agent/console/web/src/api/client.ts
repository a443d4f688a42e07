import { getSession, setSession } from "./session";
import type { Login, Members } from "./types";

const TIMEOUT_MS = 60_000;

export class ApiError extends Error {
  /** `status` is 0 if no reply arrived. */
  constructor(
    readonly status: number,
    message: string,
  ) {
    super(message);
  }
}

export const hasStatus = (error: unknown, ...statuses: number[]) => error instanceof ApiError && statuses.includes(error.status);
export const memberPath = (member: string, path: string) => `members/${encodeURIComponent(member)}/${path}`;

async function send(path: string, init: RequestInit = {}): Promise<string> {
  const headers = { Authorization: `Bearer ${getSession()?.session ?? ""}`, "Content-Type": "application/json" };
  const signal = AbortSignal.any([AbortSignal.timeout(TIMEOUT_MS), ...(init.signal ? [init.signal] : [])]);
  const noReply = () => Promise.reject(new ApiError(0, "`regentctl console` does not answer"));
  const response = await fetch(`api/${path}`, { ...init, headers, signal }).catch(noReply);
  const text = await response.text().catch(noReply);
  if (response.ok) return text;
  throw new ApiError(response.status, (JSON.parse(text) as { error?: string } | null)?.error ?? `HTTP ${response.status}`);
}

/** One member's 401 may only mean that its token file differs. A login ends if the console or every member refuses it. */
async function checkLogin() {
  const session = getSession();
  try {
    const { members } = JSON.parse(await send("members")) as Members;
    await Promise.any(members.map(({ name }) => send(memberPath(name, "whoami"))));
  } catch (error) {
    const refused = (error instanceof AggregateError ? error.errors : [error]).every((each) => hasStatus(each, 401));
    if (refused && session && session === getSession()) setSession({ ...session, expired: true });
  }
}

let loginCheck: Promise<void> | undefined;

async function request(path: string, init?: RequestInit): Promise<string> {
  if (getSession()?.expired) throw new ApiError(401, "the login has expired");
  return send(path, init).catch((error: unknown) => {
    if (hasStatus(error, 401)) loginCheck ??= checkLogin().finally(() => (loginCheck = undefined));
    throw error;
  });
}

export const get = async <T>(path: string, signal: AbortSignal) => JSON.parse(await request(path, { signal })) as T;

export async function post<T = { message?: string }>(member: string | undefined, path: string, body: object = {}): Promise<T> {
  if (!member) throw new Error("No member can take this request now. Nothing was changed.");
  try {
    return JSON.parse(await request(memberPath(member, path), { method: "POST", body: JSON.stringify(body) })) as T;
  } catch (error) {
    if (!hasStatus(error, 0, 504)) throw error;
    throw new ApiError(504, `Outcome unknown: ${(error as Error).message}. Check the cluster's status before you try again.`);
  }
}

export async function downloadCsv(path: string, name: string) {
  const href = URL.createObjectURL(new Blob([await request(`${path}&csv=true`)], { type: "text/csv" }));
  Object.assign(document.createElement("a"), { href, download: name }).click();
  setTimeout(() => URL.revokeObjectURL(href), TIMEOUT_MS);
}

export async function logIn(credentials: { token: string } | { code: string }) {
  setSession(JSON.parse(await send("session", { method: "POST", body: JSON.stringify(credentials) })) as Login);
}

export async function redeemLink(): Promise<undefined> {
  const code = /^#code=(.*)/.exec(location.hash)?.[1];
  if (code === undefined) return;
  history.replaceState(null, "", "#/");
  await logIn({ code });
}

export function logOut() {
  // This tab forgets the login even if the console is gone.
  send("session", { method: "DELETE" }).catch(() => undefined);
  setSession(null);
}
