import { mode } from "./mode";
import { getSession } from "./session";

export const TIMEOUT_MS = 60_000;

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

/** Agents send `error`, the REST service sends RFC 9457, and an ingress may send HTML. */
function explain(text: string): string | undefined {
  try {
    const { error, detail, remedy } = JSON.parse(text) as Record<string, string | undefined>;
    // Remedies that name HTTP methods are meant for API clients.
    return error ?? (remedy && !/\b(GET|PATCH)\b/.test(remedy) ? `${detail} (${remedy})` : detail);
  } catch {
    return undefined;
  }
}

export async function send(path: string, init: RequestInit = {}): Promise<string> {
  const headers = { Authorization: `Bearer ${getSession()?.session ?? ""}`, "Content-Type": "application/json", ...init.headers };
  const signal = AbortSignal.any([AbortSignal.timeout(TIMEOUT_MS), ...(init.signal ? [init.signal] : [])]);
  const server = mode.kubernetes ? "the console's server" : "`regentctl console`";
  const noReply = () => Promise.reject(new ApiError(0, `${server} does not answer`));
  const response = await fetch(`api${path}`, { ...init, headers, signal }).catch(noReply);
  const text = await response.text().catch(noReply);
  if (response.ok) return text;
  throw new ApiError(response.status, explain(text) ?? `HTTP ${response.status}`);
}
