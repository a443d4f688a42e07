// Single sign-on runs in a popup, so that the page keeps its form input.
import { send } from "./http";
import { logIn } from "./login";

const CHANNEL = "regent-oidc";
const PATIENCE_MS = 600_000;

/** `state` tells this login from those of other tabs. */
function redirectFor(state: string): Promise<URLSearchParams> {
  const channel = new BroadcastChannel(CHANNEL);
  return new Promise<URLSearchParams>((resolve, reject) => {
    setTimeout(() => reject(new Error("The login was not completed in time. Try again.")), PATIENCE_MS);
    channel.onmessage = ({ data }: MessageEvent<string>) => {
      const query = new URLSearchParams(data);
      if (query.get("state") === state) resolve(query);
    };
  }).finally(() => channel.close());
}

export async function logInWithOidc() {
  // Browsers allow a popup only right after the click, before its address is known.
  const popup = open("", "_blank", "popup,width=560,height=720");
  if (!popup) throw new Error("The browser blocked the login window. Allow pop-ups for this site.");
  const reply = await send("/oidc", { method: "POST", body: "{}" }).catch((error: unknown) => {
    popup.close();
    throw error;
  });
  const { url, flow } = JSON.parse(reply) as { url: string; flow: string };
  const state = new URL(url).searchParams.get("state") ?? "";
  popup.opener = null;
  popup.location.replace(url);
  const query = await redirectFor(state);
  const code = query.get("code");
  if (!code) throw new Error(`The identity provider refused the login: ${query.get("error_description") ?? query.get("error")}`);
  await logIn({ code, state, flow });
}

/** In the popup, hands the provider's answer to the tab that asked. Returns false on any other page. */
export function forwardRedirect(): boolean {
  if (!new URLSearchParams(location.search).has("state")) return false;
  new BroadcastChannel(CHANNEL).postMessage(location.search);
  history.replaceState(null, "", location.pathname);
  close();
  return true;
}
