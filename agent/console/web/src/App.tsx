import { Link, Route, Router, Switch, useLocation } from "wouter";
import { useHashLocation } from "wouter/use-hash-location";
import { logOut } from "./api/client";
import { ClusterProvider, useCluster } from "./api/cluster";
import { useSession } from "./api/session";
import type { Login } from "./api/types";
import { ago, ENGINES } from "./model/format";
import { health } from "./model/health";
import { Audit } from "./pages/Audit";
import { Backups } from "./pages/backups/Backups";
import { Connect } from "./pages/Connect";
import { LoginDialog, LoginPage } from "./pages/Login";
import { Notifications } from "./pages/Notifications";
import { Overview } from "./pages/overview/Overview";
import { SlaReport } from "./pages/SlaReport";
import { Timeline } from "./pages/Timeline";
import { Badge } from "./ui/feedback";
import { Page } from "./ui/layout";

const PAGES = [
  { path: "/", title: "Overview", component: Overview, icon: "M9 3h6v6H9zM3 15h6v6H3zM15 15h6v6h-6zM12 9v3M6 15v-3h12v3" },
  { path: "/timeline", title: "Timeline", component: Timeline, icon: "M3 4v16M7 7h6M10 12h8M15 17h6" },
  { path: "/backups", title: "Backups", component: Backups, icon: "M3 4h18v5H3zM5 9v11h14V9M10 13h4" },
  { path: "/connect", title: "Connect", component: Connect, icon: "M4 6l6 6-6 6M13 18h7" },
  { path: "/audit", title: "Audit log", component: Audit, icon: "M5 3h14v18H5zM9 8h6M9 12h6M9 16h3" },
  { path: "/report", title: "SLA report", component: SlaReport, icon: "M3 20h18M7 16v-5M12 16V5M17 16V8" },
  { path: "/notifications", title: "Notifications", component: Notifications, icon: "M4 17h16l-2-3V9A6 6 0 0 0 6 9v5zM10 21h4" },
];

export function App({ linkError }: { linkError?: Error }) {
  const session = useSession();
  if (!session) return <LoginPage linkError={linkError} />;
  return (
    <Router hook={useHashLocation}>
      <ClusterProvider>
        <div className="shell">
          <TopBar login={session} />
          <Navigation />
          <main className="stack">
            <Switch>
              {PAGES.map(({ path, component }) => (
                <Route key={path} path={path} component={component} />
              ))}
              <Route>
                <Page title="Page not found">Choose a page from the menu.</Page>
              </Route>
            </Switch>
          </main>
        </div>
      </ClusterProvider>
      {session.expired && <LoginDialog />}
    </Router>
  );
}

function Navigation() {
  const [current] = useLocation();
  return (
    <nav>
      <p className="brand">
        <img src="icon.svg" alt="" /> Regent
      </p>
      {PAGES.map(({ path, title, icon }) => (
        <Link key={path} href={path} aria-current={path === current && "page"}>
          <svg viewBox="0 0 24 24" aria-hidden>
            <path d={icon} />
          </svg>
          {title}
        </Link>
      ))}
      <a className="licenses" href="licenses.txt">
        Third-party licenses
      </a>
    </nav>
  );
}

function TopBar({ login }: { login: Login }) {
  const cluster = useCluster();
  const [tone, title] = health(cluster);
  return (
    <header className="row spread">
      <div className="row">
        <strong>{cluster.view.name}</strong>
        <span className="muted">{ENGINES[cluster.view.engine]}</span>
        <span role="status" className="row no-print">
          <Badge tone={tone}>{title}</Badge>
        </span>
        <small className="no-print">Updated {ago(cluster.at, cluster.now)}</small>
      </div>
      <div className="row no-print">
        {login.name}
        <Badge tone="neutral">{login.role}</Badge>
        <button onClick={logOut}>Log out</button>
      </div>
    </header>
  );
}
