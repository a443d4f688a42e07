import { QueryClientProvider } from "@tanstack/react-query";
import { createRoot } from "react-dom/client";
import { redeemLink } from "./api/client";
import { queryClient } from "./api/queries";
import { App } from "./App";
import "./styles/base.css";
import "./styles/layout.css";
import "./styles/charts.css";

const root = createRoot(document.getElementById("root")!);

async function start() {
  const linkError = await redeemLink().catch((error: Error) => error);
  root.render(
    <QueryClientProvider client={queryClient}>
      <App linkError={linkError} />
    </QueryClientProvider>,
  );
}

// A link that is pasted into an open tab changes only the fragment.
addEventListener("hashchange", () => void start());
void start();
