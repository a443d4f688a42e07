import { hasStatus, memberPath, send } from "./http";
import { mode } from "./mode";
import { getSession, setSession, type Session } from "./session";
import type { Login, Members } from "./types";

type Credentials = { token: string } | { code: string; state?: string; flow?: string } | { renewal: string };

const RENEWAL_RETRY_MS = 5000;

async function exchange(credentials: Credentials): Promise<Session> {
  const login = JSON.parse(await send("/session", { method: "POST", body: JSON.stringify(credentials) })) as Login;
  return { ...login, renewAt: Date.now() + (login.renew_in_ms ?? 0) };
}

export const logIn = async (credentials: Credentials) => setSession(await exchange(credentials));

export async function redeemLink(): Promise<undefined> {
  const code = /^#code=(.*)/.exec(location.hash)?.[1];
  if (code === undefined) return;
  history.replaceState(null, "", "#/");
  await logIn({ code });
}

export function logOut() {
  // This tab forgets the login even if the console is gone.
  send("/session", { method: "DELETE" }).catch(() => undefined);
  setSession(null);
  if (mode.kubernetes) location.hash = "/";
}

/** One member's 401 may only mean that its token file differs. A login ends if the console or every member refuses it. */
async function isRefused(): Promise<boolean> {
  const whoami = (list: string) => (JSON.parse(list) as Members).members.map(({ name }) => `/${memberPath(name, "whoami")}`);
  try {
    const paths = mode.kubernetes ? ["/session"] : whoami(await send("/members"));
    await Promise.any(paths.map((path) => send(path)));
    return false;
  } catch (error) {
    return (error instanceof AggregateError ? error.errors : [error]).every((each) => hasStatus(each, 401));
  }
}

async function renewed(session: Session): Promise<Session> {
  const expired = { ...session, expired: true };
  if (!session.renewal) return expired;
  return exchange({ renewal: session.renewal }).catch((error) =>
    hasStatus(error, 400, 401, 403) ? expired : { ...session, renewAt: Date.now() + RENEWAL_RETRY_MS },
  );
}

let updating: Promise<void> | undefined;

/** One at a time, because a provider may accept each refresh token only once. */
async function update(next: (session: Session) => Promise<Session>) {
  const session = getSession();
  if (!session || session.expired) return;
  updating ??= next(session).then((result) => {
    updating = undefined;
    if (session === getSession()) setSession(result);
  });
  await updating;
}

export const checkLogin = () => update(async (session) => ((await isRefused()) ? renewed(session) : session));

/** Called every second. One long timer would be late after the computer has slept. */
export function renewIfDue() {
  const session = getSession();
  if (session?.renewal && session.renewAt <= Date.now()) void update(renewed);
}
