import { QueryClientProvider } from "@tanstack/react-query";
import { createRoot } from "react-dom/client";
import { get } from "./api/client";
import { redeemLink, renewIfDue } from "./api/login";
import { mode } from "./api/mode";
import { forwardRedirect } from "./api/oidc";
import { queryClient } from "./api/queries";
import { App } from "./App";
import "./styles/base.css";
import "./styles/layout.css";
import "./styles/charts.css";

const root = createRoot(document.getElementById("root")!);

async function render() {
  const linkError = await redeemLink().catch((error: Error) => error);
  root.render(
    <QueryClientProvider client={queryClient}>
      <App linkError={linkError} />
    </QueryClientProvider>,
  );
}

async function start() {
  Object.assign(mode, await get("/mode"));
  setInterval(renewIfDue, 1000);
  // A link that is pasted into an open tab changes only the fragment.
  addEventListener("hashchange", () => void render());
  await render();
}

const say = (text: string) => root.render(<main className="card centered">{text}</main>);

if (forwardRedirect()) say("You can close this window.");
else start().catch(() => say("The console's server does not answer. Reload the page to try again."));
