import { ApiError, hasStatus, memberPath, send, TIMEOUT_MS } from "./http";
import { checkLogin } from "./login";
import { clusterPrefix, mode, resolve } from "./mode";
import { getSession } from "./session";

export { hasStatus, memberPath };

async function request(path: string, init?: RequestInit): Promise<string> {
  const [resolved, before] = [resolve(path), getSession()];
  if (before?.expired) throw new ApiError(401, "the login has expired");
  return send(resolved, init).catch(async (error: unknown) => {
    if (!hasStatus(error, 401)) throw error;
    await checkLogin();
    const after = getSession();
    if (!before?.renewal || after?.name !== before.name || after.session === before.session) throw error;
    // The refused request changed nothing, so it is safe to repeat with the renewed login.
    return send(resolved, init);
  });
}

export const get = async <T>(path: string, signal?: AbortSignal) => JSON.parse(await request(path, { signal })) as T;

export async function change<T>(method: string, path: string, body?: object, headers?: Record<string, string>): Promise<T> {
  try {
    return JSON.parse(await request(path, { method, headers, body: JSON.stringify(body) })) as T;
  } catch (error) {
    // On Kubernetes, a proxy may have lost the reply.
    if (!hasStatus(error, 0, 504) && !(mode.kubernetes && hasStatus(error, 502))) throw error;
    throw new ApiError(504, `Outcome unknown: ${(error as Error).message}. Check the cluster's status before you try again.`);
  }
}

export async function post<T = { message?: string }>(
  member: string | undefined,
  path: string,
  body: object = {},
  prefix = clusterPrefix(),
) {
  if (!member) throw new Error("No member can take this request now. Nothing was changed.");
  return change<T>("POST", prefix + memberPath(member, path), body);
}

export async function downloadCsv(path: string, name: string) {
  const href = URL.createObjectURL(new Blob([await request(`${path}&csv=true`)], { type: "text/csv" }));
  Object.assign(document.createElement("a"), { href, download: name }).click();
  setTimeout(() => URL.revokeObjectURL(href), TIMEOUT_MS);
}
